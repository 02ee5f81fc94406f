"""Runs of records give what single records give: the same records, hashes and errors."""

import os
from contextlib import closing
from itertools import product
from operator import add
from random import Random

from google_crc32c import extend
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.etcd.protowire import KEY_VALUE, delimited
from pykvd.store.mvcc.backend.environment import Environment, data_file
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.hash import record_key
from pykvd.store.mvcc.integrity.record_checksum import with_checksums
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.mvcc.record_run import RecordRun
from tests.harness.damage import PAGE
from tests.harness.models import model_settings
from tests.harness.server import memory_directory

LAST = (1 << 96) - 2
IDS = st.integers(1, 40) | st.binary(min_size=12, max_size=12).map(int.from_bytes).filter(
    lambda each: 0 < each < LAST
)
SIZES = st.sampled_from([1, 127, 128, 16383, 16384])
CHECKSUMS = {("meta", b"format"): b"3"}


@model_settings(max_examples=100)
@given(
    sizes=st.dictionaries(IDS, SIZES, max_size=20),
    unchecked=st.integers(0, 5),
    span=st.tuples(st.just(0) | IDS, st.just(LAST) | IDS),
    limit=st.integers(1, 8),
    size=st.sampled_from([0, 200, 1 << 20]),
)
def test_batched_record_reads_give_the_same_records_and_hash_as_single_reads(
    sizes, unchecked, span, limit, size
):
    bodies = {each: b"%c" % (each % 256) * sizes[each] for each in sorted(sizes)}
    records = [(each, delimited(KEY_VALUE, body)) for each, body in bodies.items()]
    with memory_directory() as home, closing(Environment(home, sync=False)) as store:
        store.write(records[:unchecked], [], {})
        store.write(records[unchecked:], [], CHECKSUMS)
        runs = list(store.runs(*span, limit, size))
    assert flat(runs) == [each for each in records if span[0] <= each[0] <= span[1]]
    for run in runs:
        assert 0 < len(run.keys) <= limit
        assert sum(map(len, run.records()[:-1])) <= size
        plain = b"".join(record_key(each) + bodies[each] for each in run.ids())
        assert run.hashed(7) == extend(7, plain)


@model_settings(max_examples=40)
@given(ids=st.sets(IDS, min_size=3, max_size=6), size=SIZES)
def test_a_batch_of_equal_sized_records_hashes_like_single_records(ids, size):
    """Also if one of them is a deletion or has another size, and without checksums."""
    for flag, longer, checksums in product((0, TOMBSTONE), (0, 1), (True, False)):
        changed = [each & ~TOMBSTONE for each in sorted(ids)]
        changed[1] |= flag
        bodies = [Random(each).randbytes(size) for each in changed]
        bodies[1] += bytes(longer)
        keys = [each.to_bytes(12) for each in changed]
        records = [delimited(KEY_VALUE, body) for body in bodies]
        stored = with_checksums(keys, records) if checksums else records
        plain = b"".join(map(add, map(record_key, changed), bodies))
        assert RecordRun(keys, stored, checksums=checksums).hashed(7) == extend(7, plain)


def flat(runs):
    return [pair for run in runs for pair in zip(run.ids(), run.records(), strict=True)]


def one_search_each(store):
    """As a compaction reads."""
    first = 0
    while (run := store.run(first, LAST, 3, PAGE)).keys:
        yield run
        first = run.ids()[-1] + 1


def outcome(read, source):
    try:
        return read(source)
    except CorruptStoreError as error:
        return error.damage.reason


def test_batched_record_reads_detect_the_same_corruption_as_a_plain_scan():
    """Each byte of the ids, values and checksums changes, and each pointer becomes each other."""
    with memory_directory() as home, closing(Environment(home, sync=False)) as store:
        store.write([(each, b"value %d" % each) for each in range(1, 9)], [], CHECKSUMS)
        content = data_file(home).read_bytes()
        values = [content.index(each.to_bytes(12) + b"value") for each in range(1, 9)]
        changes = [
            (at, b"%c" % (content[at] ^ 4)) for each in values for at in range(each, each + 23)
        ]
        pointers = [values[0] // PAGE * PAGE + 16 + 2 * each for each in range(8)]
        changes += [(at, content[by : by + 2]) for at in pointers for by in pointers if at != by]
        with data_file(home).open("r+b") as file:
            for at, changed in changes:
                os.pwrite(file.fileno(), changed, at)
                assert isinstance(outcome(list, store.scan(0, LAST)), str)
                assert isinstance(outcome(flat, one_search_each(store)), str)
                for span in ((0, LAST), (3, 6)):
                    expected = outcome(list, store.scan(*span))
                    for limit in (1, 3, 100):
                        assert outcome(flat, store.runs(*span, limit, PAGE)) == expected
                os.pwrite(file.fileno(), content[at : at + len(changed)], at)
