"""Where hashes cannot be compared, `migrate-from` compares the keys, a page at a time."""

import pytest

import pykvd
from pykvctl.tasks.replication import compare_keys
from pykvd.client import AsyncClient, txn
from pykvd.client.services import calls, paging

KEYS = [f"k{number:03}" for number in range(300)]
VALUE = bytes(100)
ONE_BY_ONE = "compared one by one"


@pytest.fixture
async def pair():
    """Clients of a source and its copy, which are compacted at different revisions."""
    with pykvd.serve() as one, pykvd.serve() as other:
        async with AsyncClient(one.endpoint) as source, AsyncClient(other.endpoint) as copy:
            for client in (source, copy):
                for first in range(0, len(KEYS), 100):
                    puts = (txn.put(key, VALUE) for key in KEYS[first : first + 100])
                    await client.txn().then(*puts).commit()
            await source.compact(3)
            yield source, copy


async def test_migration_verification_derives_its_page_limit_from_the_size_of_the_values(
    pair, monkeypatch
):
    limits, range_ = [], calls.range_

    def noted(engine, request, timeout):
        limits.append(request.limit)
        return range_(engine, request, timeout)

    monkeypatch.setattr(calls, "range_", noted)
    monkeypatch.setattr(paging, "PAGE_BYTES", 10 * (len(KEYS[0]) + len(VALUE)))
    assert await compare_keys(*pair, 4) == (True, ONE_BY_ONE)
    assert set(limits[2:]) == {10}


async def test_migration_verification_finds_a_differing_value_beyond_the_first_page_of_keys(pair):
    for client, value in zip(pair, ("one", "another"), strict=True):
        await client.put("k250", value)
    assert await compare_keys(*pair, 5) == (False, ONE_BY_ONE)


async def test_migration_verification_finds_a_last_key_that_only_one_cluster_has(pair):
    source, copy = pair
    await source.delete("k298", "l")
    await copy.delete("k299")
    assert await compare_keys(source, copy, 5) == (False, ONE_BY_ONE)
    assert await compare_keys(copy, source, 5) == (False, ONE_BY_ONE)
