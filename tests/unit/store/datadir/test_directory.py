"""What a directory is: empty, whole, or broken; and what may be done with it."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import pytest

from pykvd.store.datadir import directory as module
from pykvd.store.datadir.directory import Directory, State
from pykvd.store.datadir.founding import Bootstrap, Identity, fill
from pykvd.store.datadir.storage import Storage, StorageMismatchError
from pykvd.store.membership import Member
from pykvd.store.wal import EntryRecord, HardState, Snapshot, Wal, WalDamaged
from tests.unit.store.datadir.directories import BOOTSTRAP, MEMBER, closed, contents, opened

if TYPE_CHECKING:
    from pathlib import Path

OTHERS = [MEMBER, Member(3, "", ("http://127.0.0.1:2381",))]


def committed(storage: Storage, last: int) -> None:
    """Have entries 2 to `last` of term 1 in the log and in the store."""
    storage.wal.commit(
        [*(EntryRecord(1, i, 0, b"") for i in range(2, last + 1)), HardState(1, 1, last)]
    )
    storage.backend.set("meta", b"applied", (last).to_bytes(8, "big") + (1).to_bytes(8, "big"))
    storage.backend.commit()


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """The directory of a member that has applied ten entries."""
    storage = opened(tmp_path)
    committed(storage, 10)
    closed(storage)
    return tmp_path


def test_a_missing_data_directory_or_one_with_only_empty_folders_counts_as_empty(
    tmp_path: Path,
) -> None:
    assert Directory.of(tmp_path / "none").examine().state is State.EMPTY
    (tmp_path / "member" / "wal").mkdir(parents=True)
    (tmp_path / "member" / "db").mkdir()
    assert Directory.of(tmp_path).examine().state is State.EMPTY


@pytest.mark.parametrize(("lost", "left"), [("wal", "store"), ("db", "log")])
def test_a_directory_with_only_the_wal_or_only_the_store_is_refused_and_unchanged(
    data: Path, lost: str, left: str
) -> None:
    shutil.rmtree(data / "member" / lost)
    before = contents(data)
    condition = Directory.of(data).examine()
    assert condition.state is State.BROKEN
    assert f"holds a {left}, but {data / 'member' / lost}" in condition.reason
    for bootstrap in (BOOTSTRAP, None):
        with pytest.raises(StorageMismatchError, match=f"holds a {left}, but"):
            opened(data, bootstrap)
    assert contents(data) == before


@pytest.mark.parametrize("step", ["log", "name"])
def test_an_interrupted_bootstrap_is_completed_at_the_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def interrupted(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    directory = Directory.of(tmp_path)
    with monkeypatch.context() as patch:
        if step == "log":
            patch.setattr(Wal, "create", interrupted)
        else:
            patch.setattr(module.Directory, "complete", interrupted)
        with pytest.raises(KeyboardInterrupt):
            fill(directory, BOOTSTRAP, sync=False)
    assert directory.examine().state is (State.EMPTY if step == "log" else State.WHOLE)
    storage = opened(tmp_path)
    assert (storage.applied, storage.replay.snapshot, storage.fresh) == (
        (1, 1),
        (1, 1),
        step == "log",
    )
    closed(storage)


def test_an_old_log_beside_a_newer_store_is_refused(data: Path, tmp_path: Path) -> None:
    """The log ends before what the store has: the end of it is lost, whatever comes behind."""
    old = tmp_path / "old"
    shutil.copytree(data / "member" / "wal", old)
    storage = opened(data)
    committed(storage, 20)
    closed(storage)
    shutil.rmtree(data / "member" / "wal")
    shutil.copytree(old, data / "member" / "wal")
    before = contents(data)
    with pytest.raises(WalDamaged, match="ends with entry 10, but the store holds entry 20"):
        opened(data)
    assert contents(data) == before


def test_an_old_store_beside_a_newer_log_is_refused(data: Path, tmp_path: Path) -> None:
    old = tmp_path / "old"
    shutil.copytree(data / "member" / "db", old)
    storage = opened(data)
    committed(storage, 20)
    storage.wal.append([Snapshot(20, 1)])
    closed(storage)
    shutil.rmtree(data / "member" / "db")
    shutil.copytree(old, data / "member" / "db")
    with pytest.raises(StorageMismatchError, match="the store is an old one"):
        opened(data)


def test_the_log_of_another_cluster_is_refused(data: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    closed(opened(other, Bootstrap(Identity(1, 77), [MEMBER], joining=False)))
    shutil.rmtree(data / "member" / "wal")
    (other / "member" / "wal").rename(data / "member" / "wal")
    with pytest.raises(StorageMismatchError, match="the log is of cluster 4d"):
        opened(data)


def test_temporary_snapshot_copies_from_an_earlier_run_are_removed(data: Path) -> None:
    left = data / "member" / "snapshot-x1y2z3_4.pykvd-tmp"
    (left / "copy").mkdir(parents=True)
    (left / "copy" / "data.mdb").write_bytes(bytes(10_000))
    closed(opened(data))
    assert not left.exists()


@pytest.mark.parametrize(
    "name",
    [
        "snapshot-20260131/kept",
        "snapshot-before-upgrade.db",
        "db/1.bak/data.mdb",
        "db/lost+found/kept",
        "db/notes.tmp",
        "wal/upload.tmp",
        "wal/other.wal",
    ],
)
def test_foreign_files_in_the_member_directory_are_kept(data: Path, name: str) -> None:
    foreign = data / "member" / name
    foreign.parent.mkdir(exist_ok=True)
    foreign.write_text("text")
    closed(opened(data))
    assert foreign.read_text() == "text"


def zeroed(data: Path, size: int) -> None:
    """Overwrite the last `size` bytes of what is written in the log."""
    (segment,) = (data / "member" / "wal").glob("*.wal")
    content = segment.read_bytes().rstrip(b"\0")
    segment.write_bytes(content[:-size] + bytes(size))


@pytest.mark.parametrize("bootstrap", [BOOTSTRAP, BOOTSTRAP._replace(members=OTHERS)])
def test_a_wal_truncated_below_the_stores_applied_index_is_refused(
    tmp_path: Path, bootstrap: Bootstrap
) -> None:
    """However much of the log is lost, the member starts with all that it had, or not at all."""
    storage = opened(tmp_path / "whole", bootstrap)
    committed(storage, 10)
    closed(storage)
    (segment,) = (tmp_path / "whole").rglob("*.wal")
    written = len(segment.read_bytes().rstrip(b"\0"))
    accepted = []
    for size in range(1, written - 100, 17):
        data = tmp_path / "torn"
        shutil.copytree(tmp_path / "whole", data)
        zeroed(data, size)
        before = contents(data)
        try:
            storage = opened(data, bootstrap)
        except WalDamaged:
            changed = contents(data) != before
        else:
            accepted.append(size)
            changed = storage.replay.last_index != 10
            closed(storage)
        assert not changed, size
        shutil.rmtree(data)
    # The hard state and the note that the log was closed, behind the last entry.
    assert max(accepted) < 80


def test_a_store_ahead_of_the_wal_opens_if_it_came_from_an_installed_snapshot(
    data: Path, tmp_path: Path
) -> None:
    """Power failed between the installed snapshot and its mark in the log."""
    storage = opened(data)
    storage.backend.set("meta", b"applied", (50).to_bytes(8, "big") + (3).to_bytes(8, "big"))
    storage.backend.set("meta", b"installed", (50).to_bytes(8, "big") + (3).to_bytes(8, "big"))
    storage.backend.commit()
    closed(storage)
    storage = opened(data)
    assert (storage.replay.snapshot, storage.replay.entries) == ((50, 3), [])
    closed(storage)


def test_startup_makes_member_directories_private_but_not_the_data_directory_itself(
    tmp_path: Path,
) -> None:
    modes = {".": 0o755, "other": 0o755, "member": 0o700, "member.set-aside-1": 0o700}
    for name in modes:
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name).chmod(0o755)
    closed(opened(tmp_path))
    assert {name: (tmp_path / name).stat().st_mode & 0o777 for name in modes} == modes
