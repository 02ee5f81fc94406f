"""A data file from elsewhere takes the place of the store's."""

from __future__ import annotations

import asyncio
import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING
from unittest.mock import ANY

import pytest

from pykvd.common.files.pinned_paths import LostError, Pins
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import StoreDamagedError
from tests.harness.damage import PAGE
from tests.harness.files import contents, swap_for_copy
from tests.unit.store.mvcc.disk import Disk, put_alone, since

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def disk() -> Iterator[Disk]:
    made = Disk()
    yield made
    made.remove()


def foreign_file(disk: Disk) -> Path:
    """A store with one entry, on the same disk."""
    directory = disk.directory / "1" / "foreign"
    directory.mkdir()
    environment = Environment(directory, sync=False)
    environment.write([(1 << 40, b"theirs")], [], {("meta", b"applied"): b"new"})
    environment.close()
    return directory / "data.mdb"


@pytest.mark.parametrize("part", ["1", "1/data.mdb"])
def test_defragmentation_fails_without_touching_a_store_restored_on_disk_meanwhile(
    tmp_path: Path, part: str
) -> None:
    def fill(path: Path) -> None:
        environment.copy_to(path)
        swap_for_copy(tmp_path / part)
        restored.update(contents(tmp_path / part))

    restored = {}
    with closing(Pins()) as pins:
        environment = Environment.open_latest(pins.pin(tmp_path), sync=False)
        for work in (lambda: environment.successor(fill), environment.remove):
            with pytest.raises(LostError):
                work()
    assert contents(tmp_path / part) == restored
    assert not list(tmp_path.glob("2*"))


def test_installing_a_snapshot_blocks_commits_and_discards_the_uncommitted_writes(
    disk: Disk,
) -> None:
    file = foreign_file(disk)
    disk.backend.add(1, b"ours")
    disk.backend.set("meta", b"applied", b"old")

    async def install() -> None:
        task = asyncio.ensure_future(disk.backend.install(file, lambda: None))
        await asyncio.sleep(0)
        assert not disk.backend.idle
        await task

    disk.run(install())
    assert disk.backend.idle
    assert disk.backend.table("meta") == [(b"applied", b"new"), (b"seal", ANY)]
    assert since(disk.backend, 0, 10) == [(1 << 40, b"theirs")]


def test_installing_a_snapshot_waits_for_a_running_commit_before_replacing_the_database_file(
    disk: Disk,
) -> None:
    file = foreign_file(disk)
    disk.backend.add(1, b"ours")
    disk.backend.set("meta", b"applied", b"old")
    disk.backend.commit()
    disk.run(disk.backend.install(file, lambda: None))
    disk.settle()
    assert disk.backend.table("meta") == [(b"applied", b"new"), (b"seal", ANY)]
    assert not disk.failures


@pytest.fixture
def received(disk: Disk) -> Iterator[Path]:
    """The file of a later store, beside one that has the key `old`."""
    put_alone(disk.store, b"old", b"ours")
    disk.commit()
    other = Disk()
    for _ in range(3):
        put_alone(other.store, b"new", b"theirs")
    other.commit()
    yield Path(
        shutil.copy(other.backend.environment.path / "data.mdb", disk.directory / "1" / "in")
    )
    other.remove()


def test_reads_return_the_old_state_while_an_incoming_snapshots_index_is_being_built(
    disk, received, monkeypatch
):
    store, pread, answers, told = disk.store, os.pread, [], []

    async def get():
        return store.revision, store.get(b"old") is not None

    async def install():
        loop = asyncio.get_running_loop()

        def asking(*arguments):
            answers.append(asyncio.run_coroutine_threadsafe(get(), loop).result(5))
            return pread(*arguments)

        monkeypatch.setattr(os, "pread", asking)
        await store.install(received, {}, told.append)

    disk.run(install())
    assert set(answers) == {(2, True)}
    assert (told, store.revision, list(store.index.live)) == ([2], 4, [b"new"])


def test_a_received_file_with_a_corrupt_page_does_not_replace_the_store(disk, received):
    content = received.read_bytes()
    page = content.rindex(b"theirs") // PAGE * PAGE
    received.write_bytes(content[:page] + b"\xff" * 8 + content[page + 8 :])
    with pytest.raises(StoreDamagedError):
        disk.run(disk.store.install(received, {}, pytest.fail))
    assert [each.name for each in disk.directory.iterdir()] == ["1"]
    assert disk.store.get(b"old")
