"""A scan ends only at the end of its keys, or by `close`."""

import asyncio
from contextlib import aclosing, closing

import pytest

from pykvd.client import AsyncClient, Client, errors


async def test_an_async_scan_resumes_without_skipping_keys_after_a_cancelled_step(server, name):
    async with AsyncClient(server.endpoint) as client:
        await client.put_many({name + each: each for each in "abc"})
        scan = client.scan(name, prefix=True, page_size=1)
        assert (await anext(scan)).value == b"a"
        step = asyncio.create_task(anext(scan))
        await asyncio.sleep(0)
        step.cancel()
        with pytest.raises(asyncio.CancelledError):
            await step
        assert [each.value async for each in scan] == [b"b", b"c"]


def test_a_paged_scan_whose_revision_was_compacted_raises_on_every_further_step(client, name):
    client.put_many({name + each: each for each in "ab"})
    scan = client.scan(name, prefix=True, page_size=1)
    next(scan)
    client.compact(client.put(name, "").revision)
    for _ in range(2):
        with pytest.raises(errors.Compacted):
            next(scan)


async def test_a_scan_refuses_concurrent_readers_and_yields_nothing_after_close(server, name):
    async with AsyncClient(server.endpoint) as client:
        await client.put_many({name + each: each for each in "abc"})
        async with aclosing(client.scan(name, prefix=True, page_size=2)) as scan:
            first, second = await asyncio.gather(anext(scan), anext(scan), return_exceptions=True)
        assert (first.value, type(second), await anext(scan, None)) == (b"a", RuntimeError, None)
    with Client(server.endpoint) as client:
        with closing(client.scan(name, prefix=True, page_size=2)) as scan:
            next(scan)
        assert list(scan) == []
