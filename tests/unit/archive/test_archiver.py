"""What the leader archives, whatever happens to it and to the store."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

import pytest

from pykvd.archive import StoreError
from pykvd.archive.place import Archive
from pykvd.backup.rebuilding import rebuild
from pykvd.pb import rpc_pb2 as rpc
from pykvd.upkeep import archive_state, archiver, change_feed
from pykvd.upkeep.archiver import Archiver
from tests.unit.archive.cluster import LAG_S, Member, MemoryStore

HOUR_NS = 3600 * 10**9


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive_state, "PAUSE_S", LAG_S)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - threads take part
            await asyncio.sleep(LAG_S)


def whole(store: MemoryStore) -> tuple[int, int]:
    """The first and last revision of the only stretch."""
    (stretch,) = Archive(store).catalog().stretches()
    return stretch.first, stretch.last


async def put(member: Member, count: int, size: int = 1) -> None:
    for number in range(count):
        await member.do(rpc.PutRequest(key=b"%d" % (number % 10), value=bytes(size)))


async def test_what_a_dead_store_missed_is_made_up_for(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, logger="pykvd")
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 5)
        await member.archived()
        store.failure = StoreError("write to memory: no space left")
        await put(member, 5)
        # All of it would be gone, were the archive not waited for.
        await member.do(rpc.CompactionRequest(revision=member.node.store.revision))
        await put(member, 5)
        await until(lambda: member.archiver.state.failures > 3)
        assert member.archiver.state.error == "write to memory: no space left"
        store.failure = None
        await member.archived()
        assert whole(store) == (1, 16)
        await until(lambda: member.archiver.state.error == "")
        await until(lambda: not member.node.sweeper.sweeping)
    lines = [record.msg.text for record in caplog.records if record.name == "pykvd.backup"]
    assert lines.count("failed to archive changes; trying again") == 1
    assert lines.count("archiving changes works again") == 1


async def test_a_log_that_waits_too_long_gives_way_to_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(change_feed, "WAITING_BYTES_MAX", 50_000)
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 5)
        await member.archived()
        store.failure = StoreError("no answer")
        await put(member, 20, size=10_000)
        revision = member.node.store.revision
        await member.do(rpc.CompactionRequest(revision=revision))
        # Compaction goes on without the archive.
        await until(lambda: not member.node.sweeper.sweeping and member.node.sweeper.finished_at)
        store.failure = None
        await member.archived()
    found = Archive(store).catalog().stretches()
    assert [(each.first, each.last, each.gap) for each in found] == [
        (1, 6, False),
        (6, revision - 1, True),
        (revision, revision, False),
    ]


async def test_two_that_believe_to_lead_write_one_history(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 5)
        await member.archived()
        other = Archiver(member.node, member.config, Archive(store))
        other.start()
        for _ in range(10):
            await put(member, 3)
            await asyncio.sleep(LAG_S)
        await member.archived()
        await until(lambda: other.state.objects)
        other.stop()
        assert len(Archive(store).catalog().lines) == 1
        assert whole(store) == (1, member.node.store.revision)


async def test_a_store_that_lost_everything_gets_a_snapshot(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 5)
        await member.archived()
        store.failure = StoreError("gone")
        await put(member, 1)
        await until(lambda: member.archiver.state.failures)
        store.objects.clear()
        store.failure = None
        await until(lambda: store.objects)
        await member.archived()
        assert whole(store)[1] == 7


@pytest.mark.parametrize("keys", [(None, b"a" * 32), (b"a" * 32, b"b" * 32), (b"a" * 32, None)])
async def test_another_key_begins_with_a_snapshot(
    tmp_path: Path, keys: tuple[bytes | None, bytes | None]
) -> None:
    """Or what is archived with it could not be restored."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        for number, key in enumerate(keys):
            member.archive = Archive(store, [key] if key else [])
            member.hand_over()
            await put(member, 5)
            await member.archived()
            await member.archiver.finish()
            (tmp_path / str(number)).mkdir()
            found = rebuild(
                member.archive, member.archive.catalog().plan_newest(), tmp_path / str(number)
            )
            assert found.revision == member.node.store.revision
        # The same key goes on where it was.
        before = len([each for each in store.objects if "snapshot" in each])
        member.hand_over()
        await put(member, 5)
        await member.archived()
        await member.archiver.finish()
        assert len([each for each in store.objects if "snapshot" in each]) == before


async def test_a_former_key_that_is_kept_goes_on(tmp_path: Path) -> None:
    old, new, newer = (bytes([number]) * 32 for number in range(3))
    store = MemoryStore()
    snapshots = []
    async with Member(tmp_path / "member", store) as member:
        # The last file lacks the key of the newest changes.
        for number, keys in enumerate(([old], [new, old], [newer, old])):
            member.archive = Archive(store, keys)
            member.hand_over()
            await put(member, 5)
            await member.archived()
            await member.archiver.finish()
            snapshots.append(len([each for each in store.objects if "snapshot" in each]))
            (tmp_path / str(number)).mkdir()
            plan = member.archive.catalog().plan_newest()
            found = rebuild(member.archive, plan, tmp_path / str(number))
            assert found.revision == member.node.store.revision
    assert snapshots == [1, 1, 2]


async def test_snapshots_come_by_the_clock_and_go_by_the_retention(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_keep="2h") as member:
        for hour in range(6):
            await put(member, 2)
            member.now_ns += HOUR_NS
            await until(lambda: member.archiver.state.snapshot_age < 1)
            await member.archived()
            del hour
        await until(lambda: len(Archive(store).catalog().lines[0].snapshots) <= 4)
        (stretch,) = Archive(store).catalog().stretches()
        assert 2 <= stretch.snapshots <= 4
        assert stretch.last == 13


async def test_without_the_log_only_snapshots_are_archived(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_log=False) as member:
        await put(member, 5)
        await until(lambda: store.objects)
        await put(member, 5)
        member.now_ns += HOUR_NS
        await until(lambda: len(store.objects) == 2)
    (line,) = Archive(store).catalog().lines
    assert (len(line.snapshots), line.logs) == (2, [])


async def test_a_large_backlog_is_cut_into_objects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archiver, "LOG_BYTES", 20_000)
    monkeypatch.setattr(change_feed, "TURN_RECORDS", 7)
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 1)
        await member.archived()
        store.failure = StoreError("no answer")
        await put(member, 100, size=1000)
        store.failure = None
        await member.archived()
        assert whole(store) == (1, 102)
    (line,) = Archive(store).catalog().lines
    assert len(line.logs) > 4
