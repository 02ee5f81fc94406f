"""Format 3: each record and each table has a checksum, which is checked whenever it is read."""

from collections.abc import Iterator
from contextlib import closing
from itertools import product
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.common.formats import NewerFormatError
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.backend.export import ExportEndedError
from pykvd.store.mvcc.errors import CorruptStoreError, StoreDamagedError
from pykvd.store.mvcc.integrity import scrub
from pykvd.store.mvcc.integrity.salvage_reader import SalvageReader
from pykvd.store.mvcc.integrity.verify import check_file, read_records
from pykvd.store.mvcc.tables import SMALL_TABLES
from tests.harness.damage import bookkeeping, change_in_place
from tests.harness.models import model_settings, seeds
from tests.harness.server import memory_directory
from tests.unit.store.mvcc.disk import raise_format

pytestmark = pytest.mark.slow

RIGHT, WRONG = b"the right value", b"the wrong"
LAST = 1 << 90


def file_of(store: Environment) -> Path:
    return store.path / "data.mdb"


def finish_pass(store: Environment) -> None:
    while not store.scrub()[1]:
        pass


@pytest.fixture
def store() -> Iterator[Environment]:
    with memory_directory() as home, closing(Environment.open_latest(home, sync=False)) as opened:
        yield opened


READS = {
    "get": lambda store: store.get(5),
    "get_some": lambda store: store.get_some([9, 5, 1], 1 << 20),
    "scan": lambda store: list(store.scan(2, 7)),
    "everything": lambda store: list(store.everything()),
    "scrub": finish_pass,
}


@pytest.mark.parametrize("size", [1, 1000])
@pytest.mark.parametrize("read", READS)
def test_reading_a_record_corrupted_on_disk_raises_a_checksum_error(
    store: Environment, read: str, size: int
) -> None:
    raise_format(store)
    store.write([(n, (RIGHT if n == 5 else b"other") * size) for n in range(1, 10)], [], {})
    READS[read](store)
    change_in_place(file_of(store), RIGHT, WRONG)
    with pytest.raises(CorruptStoreError) as refusal:
        READS[read](store)
    assert refusal.value.damage.reason == "record 0.0 differs from its checksum"
    assert store.get(9) == b"other" * size


@pytest.mark.parametrize("changed", [0x01, 0x44, 0xC4])
def test_a_corrupted_record_id_fails_the_scan_instead_of_being_skipped(
    store: Environment, changed: int
) -> None:
    raise_format(store)
    store.write([(0x4140 + n, b"value") for n in range(9)], [], {})
    change_in_place(file_of(store), bytes(10) + b"AEvalue", bytes(10) + b"A%c" % changed)
    for read in (lambda: list(store.scan(0x4145, 0x4146)), lambda: store.get(0x4145)):
        with pytest.raises(CorruptStoreError):
            read()


@pytest.mark.parametrize("table", SMALL_TABLES)
def test_a_corrupted_entry_in_any_metadata_table_fails_reads_scrubs_and_the_file_check(
    store: Environment, table: str
) -> None:
    store.write([], [], {(table, b"older"): b"entry"})
    raise_format(store)
    store.write([], [], {(table, b"key"): RIGHT})
    change_in_place(file_of(store), RIGHT, WRONG)
    # Neither a later write nor one over the entry makes it right.
    for value in (None, b"new"):
        store.write([], [], {(table, b"key" if value else b"older"): value})
        for read in (lambda: store.table(table), store.scrub):
            with pytest.raises(CorruptStoreError):
                read()
        with pytest.raises(StoreDamagedError, match=f"table {table} differs"):
            check_file(file_of(store))


def test_older_records_get_their_checksums_from_a_defragmentation(store: Environment) -> None:
    store.write([(1, RIGHT), (2, bytes(9000))], [], {("lease", b"a"): b"b"})
    raise_format(store)
    store.write([(3, b"new")], [], {})
    with closing(store.successor(store.copy_to)) as copy:
        assert list(copy.scan(0, LAST)) == list(store.scan(0, LAST))
        assert copy.table("lease") == [(b"a", b"b")]
        change_in_place(file_of(copy), RIGHT, WRONG)
        with pytest.raises(CorruptStoreError):
            copy.get(1)


@pytest.mark.parametrize("raised", ["before", "after", "never"])
def test_defragmentation_does_not_give_a_corrupt_record_a_valid_checksum(
    store: Environment, raised: str
) -> None:
    if raised == "before":
        raise_format(store)
    store.write([(1, RIGHT)], [], {})
    if raised == "after":
        raise_format(store)
    change_in_place(file_of(store), RIGHT, WRONG)
    with pytest.raises(ExportEndedError, match="is corrupt"):
        store.successor(store.copy_to)
    assert [each.name for each in store.path.parent.iterdir()] == ["1"]
    with pytest.raises(CorruptStoreError):
        store.get(1)


STEPS = st.sampled_from(["put", "put", "remove", "remove", "scrub", "scrub", "raise"])


@model_settings(max_examples=80)
@given(st.lists(STEPS, max_size=40), st.randoms(use_true_random=False))
def test_a_scrub_finishes_during_commits_and_reports_only_real_damage(
    steps: list[str], rng: Random
) -> None:
    with (
        pytest.MonkeyPatch.context() as patch,
        memory_directory() as home,
        closing(Environment(home, sync=False)) as store,
    ):
        patch.setattr(scrub, "SLICE_RECORDS", 2)
        model, newest = {1: RIGHT}, 1

        def put() -> None:
            nonlocal newest
            new = {newest + n: b"v" * rng.choice((1, 3000)) for n in (1, 2, 3)}
            store.write(list(new.items()), [], {("time", b"t"): b"%d" % newest})
            model.update(new)
            newest += 3

        store.write([(1, RIGHT)], [], {})
        for step in steps:
            if step == "put":
                put()
            elif step == "remove":
                removed = [rng.randint(2, newest + 1) for _ in range(2)]
                store.write([], removed, {})
                model = {each: value for each, value in model.items() if each not in removed}
            else:
                (store.scrub if step == "scrub" else lambda: raise_format(store))()
        batches = read_records(file_of(store), 5)
        assert [pair for each in batches for pair in zip(*each, strict=True)] == [*model.items()]
        # More is written than read, and yet the pass ends.
        assert any(put() or store.scrub()[1] for _ in range(len(model) + 9))
        change_in_place(file_of(store), RIGHT, WRONG)
        with pytest.raises(CorruptStoreError):
            finish_pass(store)


@pytest.fixture(scope="module")
def content() -> bytes:
    """A file with three levels of pages, large values and free pages."""
    with memory_directory() as home, closing(Environment(home, sync=False)) as store:
        raise_format(store)
        store.write([(n, b"v" * (1500 if n % 50 else 9000)) for n in range(1, 500)], [], {})
        store.write([], range(100, 130), {("lease", b"%d" % n): bytes(16) for n in range(200)})
        store.write([(500, b"last")], [], {})
        return file_of(store).read_bytes()


@pytest.mark.parametrize("seed", seeds(10, short=1))
def test_random_bytes_in_lmdb_metadata_give_a_damage_error_and_never_wrong_records(
    content: bytes, seed: int
) -> None:
    rng, kinds = Random(seed), sorted(bookkeeping(content).values())
    numbers = [0, 1, 2, 255, 4095, 4096, 1 << 31, 1 << 63, (1 << 64) - 1]
    with memory_directory() as home:
        file, refused = home / "data.mdb", 0
        for _ in range(150):
            changed = bytearray(content)
            for _ in range(rng.choice((1, 1, 3, 20))):
                at, size = rng.choice(rng.choice(kinds)), rng.choice((1, 2, 4, 8))
                number = rng.choice((rng.choice(numbers), rng.randrange(300), rng.getrandbits(64)))
                changed[at : at + size] = number.to_bytes(8, "little")[:size]
            file.write_bytes(changed[: rng.choice((None, None, None, rng.randrange(len(changed))))])
            try:
                check_file(file)
            except (StoreDamagedError, NewerFormatError):
                refused += 1
            with file.open("rb") as source:
                try:
                    remains = SalvageReader(file, source.fileno(), file.stat().st_size)
                except StoreDamagedError:
                    continue
                intact = (each.framed for each in remains.records() if each.intact)
                assert all(each.strip(b"v") in (b"", b"last") for each in intact)
    assert refused > 120


@pytest.mark.long
@pytest.mark.parametrize(
    "kind", ["meta", "table", "free list", "page head", "large value", "branch"]
)
def test_every_flipped_bit_of_lmdb_bookkeeping_is_detected_or_harmless(
    store: Environment, kind: str
) -> None:
    raise_format(store)
    store.write([(n, b"v" * (1000 if n % 9 else 5000)) for n in range(1, 13)], [], {})
    store.write([], [4], {("lease", b"a"): b"b"})

    before = list(store.everything())
    store.write([], [5], {})
    content, last = file_of(store).read_bytes(), list(store.everything())
    with memory_directory() as home:
        for at, bit in product(bookkeeping(content)[kind], range(8)):
            changed = bytearray(content)
            changed[at] ^= 1 << bit
            (home / "data.mdb").write_bytes(changed)
            try:
                check_file(home / "data.mdb")
            except StoreDamagedError:
                continue
            with closing(Environment(home, sync=False)) as opened:
                # A lower number in the newest meta page undoes one commit, which the log repeats.
                possible = (last, before) if at % 4096 == 144 else (last,)
                assert list(opened.everything()) in possible, (at, bit)
                for number in range(20, 23):
                    opened.write([(number, bytes(5000))], [number - 12], {})
            check_file(home / "data.mdb")
