"""A copy is checked while it is made, and again while it arrives."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from pykvd.store.mvcc.backend.environment import Environment, data_file
from pykvd.store.mvcc.backend.export import ExportEndedError
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.incoming_snapshot import IncomingSnapshot
from pykvd.store.mvcc.integrity import verify
from pykvd.store.mvcc.integrity.verify import check_file, read_records
from pykvd.store.mvcc.loading import Loaded
from pykvd.store.mvcc.record import FRESH, MAIN_SHIFT, encode_key_value
from tests.harness.damage import bookkeeping, change_in_place
from tests.unit.store.mvcc.disk import Disk, put_alone

pytestmark = pytest.mark.slow

REMOVED = b"a removed secret"


def filled(path: Path, count: int, number: bytes = b"3") -> Environment:
    """Small and large records and table entries, of which a third was removed."""
    path.mkdir()
    store, rng = Environment(path, sync=False), Random(count)
    store.write([], [], {("meta", b"format"): number})
    ids = [revision << MAIN_SHIFT | FRESH for revision in range(2, count + 2)]
    records = []
    for at, each in enumerate(ids):
        size = 300_000 if at == 100 else rng.choice([20, 20, 900, 1500, 2100, 9000])
        value = (b"x" if at % 3 else REMOVED) + rng.randbytes(size)
        records.append((each, encode_key_value(b"%d" % at, at + 2, at + 2, 1, value, 0)))
    users = {("user", b"%d" % at): rng.randbytes(rng.choice([200, 5000])) for at in range(40)}
    store.write(records, [], users)
    store.write([], ids[::3], {})
    return store


def copy(store: Environment) -> bytes:
    with closing(store.export()) as export:
        return export.open().read()


def flips(content: bytes, each: int) -> Iterator[tuple[int, bytes]]:
    """Offsets and changed bytes, in each kind of bookkeeping and anywhere."""
    rng = Random(1)
    for offsets in (*bookkeeping(content).values(), range(len(content))):
        for at in rng.choices(offsets, k=each):
            yield at, bytes([content[at] ^ 1 << rng.randrange(8)])


def arrived(file: Path, size: int) -> Loaded | None:
    with closing(IncomingSnapshot(file, size)) as arriving:
        arriving.grown(size)
        return arriving.result()


@pytest.mark.parametrize(("count", "number"), [(0, b"3"), (2, b"3"), (200, b"2"), (3000, b"3")])
def test_an_exported_copy_can_be_read_and_written_by_lmdb(
    tmp_path: Path, count: int, number: bytes
) -> None:
    (tmp_path / "copy").mkdir()
    file = data_file(tmp_path / "copy")
    with closing(filled(tmp_path / "store", count, number)) as store:
        size, expected = file.write_bytes(copy(store)), list(store.everything())
        store._env.copy(str(tmp_path), compact=True)
    assert size == data_file(tmp_path).stat().st_size
    assert REMOVED not in file.read_bytes()
    check_file(file)
    loaded = Loaded()
    loaded.read(file)
    # LMDB's own order of pages is that of older senders.
    for each in (file, data_file(tmp_path)):
        assert arrived(each, size).index.live == loaded.index.live
    with closing(Environment(file.parent, sync=False)) as store:
        assert list(store.everything()) == expected
        ids = [each for each, _ in store.scan(0, 1 << 90)]
        store.write([(1 << 60, bytes(9000))], ids[::2], {("lease", b"1"): b"2"})
    check_file(file)


@pytest.mark.parametrize("number", [b"2", b"3"])
def test_an_export_fails_as_corrupt_if_a_byte_changes_on_disk_meanwhile(
    tmp_path: Path, number: bytes
) -> None:
    with closing(filled(tmp_path / "s", 600, number)) as store, closing(store.export()) as export:
        reasons = []
        store.contents.on_damage = reasons.append
        source = export.open()
        source.read(100_000)
        change_in_place(data_file(store.path), store.get(store.newest())[-15:], b"?")
        for read in (source.read, source.read, export.open):
            with pytest.raises(ExportEndedError, match=r"is corrupt.*checksum"):
                read()
    assert len(reasons) == 1


@pytest.mark.parametrize("at", [16, 144])  # the magic number, the transaction
def test_exporting_a_store_with_a_corrupt_meta_page_fails(tmp_path: Path, at: int) -> None:
    with closing(filled(tmp_path / "store", 2)) as store:
        with data_file(store.path).open("r+b") as file:
            os.pwrite(file.fileno(), b"\x40", at)
        with pytest.raises(ExportEndedError, match="is corrupt"):
            store.export()


def test_an_export_that_runs_out_of_memory_says_so(tmp_path: Path, monkeypatch) -> None:
    def refuse(*_: object) -> bytes:
        raise MemoryError

    with closing(filled(tmp_path / "store", 50)) as store, closing(store.export()) as export:
        store.contents.on_damage = pytest.fail
        source = export.open()
        monkeypatch.setattr(os, "pread", refuse)
        with pytest.raises(ExportEndedError, match=r"cannot be copied: out of memory$"):
            source.read()


def test_closing_an_export_during_a_read_is_not_reported_as_store_damage(
    tmp_path: Path, monkeypatch
) -> None:
    with closing(filled(tmp_path / "store", 50)) as store:
        store.contents.on_damage = pytest.fail
        export = store.export()
        source = export.open()
        monkeypatch.setattr(os, "pread", lambda _, size, at: export.close() or bytes(size))
        with pytest.raises(ExportEndedError, match="was ended"):
            source.read()


def test_exporting_a_store_with_a_flipped_bit_fails_or_gives_the_correct_data(
    tmp_path: Path,
) -> None:
    file, refused = tmp_path / "copy", 0
    with closing(filled(tmp_path / "store", 60)) as store:
        source, expected = data_file(store.path), list(store.everything())
        content = source.read_bytes()
        with source.open("r+b", buffering=0) as disk:
            for at, changed in flips(content, 40):
                with closing(store.export()) as export:
                    os.pwrite(disk.fileno(), changed, at)
                    try:
                        file.write_bytes(export.open().read())
                    except ExportEndedError as error:
                        assert "is corrupt" in str(error), at  # noqa: PT017
                        refused += 1
                        continue
                    finally:
                        os.pwrite(disk.fileno(), content[at : at + 1], at)
                check_file(file)
                with closing(Environment(file, readonly=True)) as made:
                    assert list(made.everything()) == expected, at
    assert refused > 100


def test_a_flipped_bit_that_startup_refuses_is_also_refused_in_a_received_snapshot(
    tmp_path: Path,
) -> None:
    with closing(filled(tmp_path / "store", 60)) as store:
        content = copy(store)
    file, refused = tmp_path / "copy", 0
    for at, changed in flips(content, 60):
        file.write_bytes(content[:at] + changed + content[at + 1 :])
        try:
            check_file(file)
        except StoreDamagedError:
            assert arrived(file, len(content)) is None, at
            refused += 1
    assert refused > 200


def test_records_of_an_incoming_snapshot_are_read_before_the_transfer_ends(tmp_path: Path) -> None:
    with closing(filled(tmp_path / "store", 3000)) as store:
        content, expected = copy(store), list(store.scan(0, 1 << 90))
    found, sizes, file = [], [], tmp_path / "copy"

    def wait(size: int) -> int:
        with file.open("ab") as target:
            target.write(content[target.tell() : size])
            return target.tell()

    for ids, records in read_records(file, 100, len(content), wait=wait):
        found += zip(ids, records, strict=True)
        sizes.append(file.stat().st_size)
    assert found == expected
    assert sizes[len(sizes) // 2] < 0.6 * len(content)


@pytest.mark.parametrize("is_sound", [True, False])
def test_a_received_snapshot_is_read_a_second_time_only_if_it_is_damaged(
    monkeypatch, is_sound: bool
) -> None:
    sender, receiver = Disk(), Disk()
    try:
        put_alone(sender.store, b"key", b"the right value")
        sender.commit()
        file = receiver.directory / "received"
        size = file.write_bytes(copy(sender.backend.environment))
        if not is_sound:
            change_in_place(file, b"right", b"R")
        # Each pass begins at the meta page. Compiled callers would not see a patch of `Loaded`.
        reads, meta = [], verify.current_meta
        monkeypatch.setattr(verify, "current_meta", lambda *a: reads.append(a) or meta(*a))
        arriving = IncomingSnapshot(file, size)
        arriving.grown(size)
        installing = receiver.store.install(file, {}, lambda _: None, arriving)
        if is_sound:
            receiver.run(installing)
        else:
            with pytest.raises(StoreDamagedError, match="checksum"):
                receiver.run(installing)
        assert (bool(receiver.store.get(b"key")), len(reads)) == (is_sound, 2 - is_sound)
    finally:
        sender.remove()
        receiver.remove()


def test_an_aborted_snapshot_transfer_ends_its_reader_without_a_result(tmp_path: Path) -> None:
    arriving = IncomingSnapshot(tmp_path / "missing", 1 << 20)
    arriving.close()
    assert arriving.result() is None
