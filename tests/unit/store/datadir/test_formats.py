"""What a newer version left is told as such, and stays as it is."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING

import lmdb
import pytest

from pykvd import backup
from pykvd.common.formats import NewerFormatError
from pykvd.common.levels import HIGHEST
from pykvd.offline.directory import stopped_member
from pykvd.offline.findings import Severity
from pykvd.offline.restore import RestoreError, Target, restore, snapshot_status
from pykvd.offline.verify import verify
from pykvd.store.apply.commands import BatchId, decode_commands, encode_batch
from pykvd.store.archive import ArchiveError
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.wal.record import HEADER_BYTES, FrameEncoder, HardState, RecordKind, SegmentHead
from pykvd.store.wal.segment import SegmentReader
from tests.unit.store.datadir.directories import closed, contents, opened

if TYPE_CHECKING:
    from pathlib import Path

NEXT = HIGHEST + 1
WORDS = rf"was written by a newer pykvd, version {NEXT}"


def written(encoder: FrameEncoder, kind: int, payload: bytes) -> bytes:
    """A frame of any kind."""
    out: list[bytes] = []
    encoder._frame(int.__new__(RecordKind, kind), payload, b"", 0, out)  # also one of the future
    return b"".join(out)


def with_record(data: Path) -> None:
    """Add a record of an unknown kind to the log."""
    (segment,) = data.rglob("*.wal")
    reader = SegmentReader(segment.read_bytes())
    reader.read_head()
    list(reader.records())
    frame = written(FrameEncoder(reader.seed, reader.chain), 9, b"new")
    segment.write_bytes(segment.read_bytes()[: reader.end] + frame)


def with_head(data: Path) -> None:
    """Add a segment of the next version, whose head has another length."""
    (segment,) = data.rglob("*.wal")
    out: list[bytes] = []
    FrameEncoder.start(SegmentHead(1, 2, 0), 0, out)
    head = b"".join(out)[HEADER_BYTES:]
    changed = head[:8] + struct.pack("<I", NEXT) + head[12:] + b"more"
    name = f"{1:016x}-{2:016x}.wal"
    segment.with_name(name).write_bytes(written(FrameEncoder(0, 0), RecordKind.HEAD, changed))


def with_number(data: Path) -> None:
    """Give the store the next number."""
    environment = Environment(data / "member" / "db" / "1", sync=False)
    environment.write([], [], {("meta", b"format"): b"%d" % NEXT})
    environment.close()


def with_table(data: Path) -> None:
    """Give the store a table that is not known."""
    with lmdb.open(str(data / "member" / "db" / "1"), max_dbs=20) as environment:
        environment.open_db(b"future")


@pytest.mark.parametrize("change", [with_record, with_head, with_number, with_table])
def test_files_of_a_newer_version_are_reported_as_newer_and_left_unchanged(
    tmp_path: Path, change: object
) -> None:
    closed(opened(tmp_path))
    change(tmp_path)  # type: ignore[operator]
    before = contents(tmp_path)
    for _ in range(2):
        with pytest.raises(NewerFormatError, match=WORDS) as caught:
            opened(tmp_path)
        assert "damaged" not in str(caught.value)
        assert "remove" not in str(caught.value)
    assert contents(tmp_path) == before
    with stopped_member(tmp_path) as member:
        found = verify(member)
    assert not found.sound
    (finding,) = found.findings
    assert (finding.severity, finding.way_out) == (Severity.NEWER, "")
    assert contents(tmp_path) == before


def test_a_command_of_a_newer_version_raises_newer_format_error() -> None:
    entry = encode_batch(BatchId(1, 1), 0, [(77, b"")])
    with pytest.raises(NewerFormatError, match=rf"{WORDS} or later of its format \(command 77\)"):
        list(decode_commands(entry))


def test_a_snapshot_of_the_store_records_its_store_and_snapshot_format_versions(
    tmp_path: Path,
) -> None:
    storage = opened(tmp_path)
    storage.wal.append([HardState(1, 0, 1)])
    closed(storage)
    environment = Environment(tmp_path / "member" / "db" / "1")
    environment.copy_to(tmp_path / "snapshot")
    environment.close()
    copy = Environment(tmp_path / "snapshot", readonly=True)
    numbers = dict(copy.table("meta"))
    copy.close()
    assert numbers[b"format"] == numbers[b"snapshot_format"] == b"1"


def test_a_snapshot_of_a_newer_version_is_refused_as_newer_not_damaged(tmp_path: Path) -> None:
    closed(opened(tmp_path / "data"))
    store = tmp_path / "data" / "member" / "db" / "1"
    environment = Environment(store, sync=False)
    environment.write([], [], {("meta", b"snapshot_format"): b"%d" % NEXT})
    environment.close()
    with pytest.raises(RestoreError, match=WORDS):
        snapshot_status(store / "data.mdb")
    target = Target(data_dir=tmp_path / "restored")
    with pytest.raises(RestoreError, match=WORDS):
        restore(store / "data.mdb", target, skip_hash_check=True)
    assert not target.data_dir.exists()
    # Such a store is no other than one of this version.
    closed(opened(tmp_path / "data"))


def test_a_backup_of_a_newer_version_is_reported_as_newer(tmp_path: Path) -> None:
    history = tmp_path / f"3-{1:016x}-{2:08x}"
    history.mkdir()
    (history / "of a form that nobody knows").touch()
    with pytest.raises(ArchiveError, match="was written by a newer pykvd, version 3"):
        backup.list(str(tmp_path))
