"""What the leader archives, whatever happens to it and to the store."""

import asyncio
import logging
import shutil
from pathlib import Path

import pytest

from pykvd.backup.rebuilding import rebuild
from pykvd.cluster.archiver import (
    archive_state,
    archive_writer,
    archiver,
    backlog,
    change_feed,
    spilling,
)
from pykvd.cluster.archiver.archive_check import Inspector
from pykvd.cluster.archiver.jobs import Job
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive import ArchiveError, StoreError
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend import spool
from tests.harness import eventually
from tests.unit.store.archive.archived import HOUR, put, whole
from tests.unit.store.archive.cluster import LAG_S, Member, MemoryStore


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive_state, "PAUSE_S", LAG_S)
    monkeypatch.setattr(archive_state, "PAUSE_MAX_S", 10 * LAG_S)
    monkeypatch.setattr(archiver, "CHECK_MIN_S", 5 * LAG_S)


async def checked(member: Member) -> None:
    """Wait until a check of the archive has begun and ended, and has nothing left to mend."""
    inspector = member.archiver._inspector
    count = inspector._checks
    await eventually(lambda: inspector._checks > count + 1 and not member.archiver.state.error)


async def test_changes_missed_during_a_storage_outage_are_archived_afterwards(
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
        await eventually(lambda: member.archiver.state.failures > 3)
        assert member.archiver.state.error == "write to memory: no space left"
        store.failure = None
        await member.archived()
        assert whole(store) == (1, 16)
        await eventually(lambda: member.archiver.state.error == "")
        await eventually(lambda: not member.node.sweeper.sweeping)
    lines = [record.msg.text for record in caplog.records if record.name == "pykvd.backup"]
    assert lines.count("failed to archive changes; trying again") == 1
    assert lines.count("archiving changes works again") == 1


async def test_an_oversized_backlog_is_replaced_by_a_snapshot_and_leaves_a_gap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(change_feed, "WAITING_BYTES_MAX", 50_000)
    monkeypatch.setattr(backlog, "SLACK_BYTES", 0)
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 5)
        await member.archived()
        store.failure = StoreError("no answer")
        await put(member, 20, size=10_000)
        revision = member.node.store.revision
        await member.do(rpc.CompactionRequest(revision=revision))
        # Compaction goes on without the archive.
        await eventually(
            lambda: not member.node.sweeper.sweeping and member.node.sweeper.finished_at
        )
        # An upload that has just begun would succeed after all, and shorten the gap.
        await eventually(lambda: Job.LOG not in member.archiver._tasks)
        store.failure = None
        await member.archived()
    found = Archive(store).catalog().stretches()
    assert [(each.first, each.last, each.gap) for each in found] == [
        (1, 6, False),
        (6, revision - 1, True),
        (revision, revision, False),
    ]


async def test_an_emptied_archive_gets_a_new_snapshot(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 5)
        await member.archived()
        store.failure = StoreError("gone")
        await put(member, 1)
        await eventually(lambda: member.archiver.state.failures)
        store.objects.clear()
        store.failure = None
        await eventually(lambda: store.objects)
        await eventually(lambda: store.paths("snapshot"))
        assert Archive(store).catalog().plan().snapshot.last == 7


@pytest.mark.parametrize("keys", [(None, b"a" * 32), (b"a" * 32, b"b" * 32), (b"a" * 32, None)])
async def test_changing_the_encryption_key_triggers_a_new_snapshot(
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
            await checked(member)
            await member.archiver.finish()
            (tmp_path / str(number)).mkdir()
            found = rebuild(member.archive, member.archive.catalog().plan(), tmp_path / str(number))
            assert found.revision == member.node.store.revision
        # The same key goes on where it was.
        before = len([each for each in store.objects if "snapshot" in each])
        member.hand_over()
        await put(member, 5)
        await member.archived()
        await member.archiver.finish()
        assert len([each for each in store.objects if "snapshot" in each]) == before


async def test_rotating_the_key_needs_no_new_snapshot_while_the_old_key_is_kept(
    tmp_path: Path,
) -> None:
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
            await checked(member)
            await member.archiver.finish()
            snapshots.append(len([each for each in store.objects if "snapshot" in each]))
            (tmp_path / str(number)).mkdir()
            plan = member.archive.catalog().plan()
            found = rebuild(member.archive, plan, tmp_path / str(number))
            assert found.revision == member.node.store.revision
    assert [each - snapshots[0] for each in snapshots] == [0, 0, 1]


async def test_snapshots_are_taken_periodically_and_pruned_by_the_retention(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_keep="2h") as member:
        for hour in range(6):
            await put(member, 2)
            member.skip(HOUR)
            await eventually(lambda: member.archiver.state.snapshot_age < HOUR)
            await member.archived()
            del hour
        await eventually(lambda: len(Archive(store).catalog().timelines[0].snapshots) <= 4)
        stretch = Archive(store).catalog().stretches()[-1]
        assert 2 <= stretch.snapshots <= 4
        assert stretch.last == 13


async def test_with_backup_log_off_only_snapshots_are_archived(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_log=False) as member:
        await put(member, 5)
        await eventually(lambda: store.objects)
        await put(member, 5)
        member.skip(HOUR)
        await eventually(lambda: len(store.paths("snapshot")) == 2)
    (history,) = Archive(store).catalog().timelines
    assert (len(history.snapshots), history.logs) == (2, [])


async def test_a_large_backlog_of_changes_is_archived_as_several_log_objects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(archive_writer, "LOG_BYTES", 20_000)
    monkeypatch.setattr(change_feed, "SLICE_RECORDS", 7)
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 1)
        await member.archived()
        store.failure = StoreError("no answer")
        await put(member, 100, size=1000)
        store.failure = None
        await member.archived()
        assert whole(store) == (1, 102)
    (history,) = Archive(store).catalog().timelines
    assert len(history.logs) > 4


@pytest.mark.parametrize("loss", ["everything", "snapshot", "log", "last log", "damage"])
async def test_the_leader_notices_and_repairs_an_unrestorable_newest_state(
    tmp_path: Path, loss: str
) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        state = member.archiver.state
        await member.archived()
        for _ in range(3):
            member.skip(100)
            await put(member, 1)
            await member.archived()
        await checked(member)
        (first,), logs = store.paths("snapshot"), store.paths("log")
        store.capacity = 0
        lost = {"everything": [first, *logs], "snapshot": [first], "log": logs[:1]}
        if loss == "damage":
            store.damage(logs[1])
        else:
            store.delete(lost.get(loss, logs[-1:]))
        await eventually(lambda: state.restorable_age >= 100)
        assert ("is damaged" if loss == "damage" else "is missing") in state.error
        store.capacity = float("inf")
        await eventually(lambda: not state.error)
        assert state.restorable_age < 100
        plan = member.archive.catalog().plan()
        assert (plan.snapshot.last, plan.logs) == (4, [])


async def test_archive_verification_reports_a_damaged_newest_snapshot_written_by_another_leader(
    tmp_path: Path,
) -> None:
    """Restores would begin with it, so the leader's own is no longer read back."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        (own,) = store.paths("snapshot")
        await put(member, 1)
        await member.archived()
    log = Name.parse(store.paths("log")[-1])
    other = Name.parse(own)._replace(first=log.last, last=log.last, start=log.end, end=log.end)
    other_path = str(other._replace(term=log.term, until=log.until))
    store.objects[other_path] = b"not a snapshot"
    store.damage(own)
    verdict = Inspector(Archive(store), 1.0).check(
        Archive(store).catalog(), Name.parse(own), log.end
    )
    assert verdict.problem.startswith(other_path)


async def test_full_archive_storage_is_pruned_to_make_room_for_a_new_snapshot(
    tmp_path: Path,
) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_keep="2h") as member:
        for count in (1, 2, 3):
            await eventually(lambda count=count: len(store.paths("snapshot")) == count)
            await member.archived()
            # The pruning after that snapshot would make room before any write fails.
            await eventually(lambda: not (member.archiver._tasks or member.archiver._pruner.is_due))
            store.capacity = store.size if count == 3 else store.capacity
            member.skip(HOUR)
        newest = store.paths("snapshot")[-1]
        await eventually(lambda: store.paths("snapshot")[-1] != newest)
        assert member.archiver.state.failures


async def test_a_clock_that_is_briefly_ahead_does_not_get_old_snapshots_pruned(
    tmp_path: Path,
) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_keep="7d") as member:
        for count, error in enumerate((0, 0, 30, 0, 0), 2):
            await put(member, 1)
            await member.archived()
            member.error_ns = error * 24 * HOUR * 10**9
            member.skip(HOUR)
            await eventually(lambda count=count: len(store.paths("snapshot")) == count)
        assert member.archive.catalog().plan(2).snapshot.last <= 2


async def test_an_archive_outage_does_not_fill_the_backend_quota(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "RESERVE_BYTES", 1 << 60)
    store, quota = MemoryStore(), 2 << 20
    async with Member(tmp_path / "member", store, quota_backend_bytes=quota) as member:
        await member.archived()
        store.failure = StoreError("no answer")
        for _ in range(10):
            await put(member, 10, size=30_000)
            await member.do(rpc.CompactionRequest(revision=member.node.store.revision))
            await asyncio.sleep(LAG_S)
        await eventually(lambda: not member.node.sweeper.sweeping)
        await member.node.committer.flush()
        assert member.node.store.backend.size_in_use < quota / 2
        # An older state whose upload outlasts the outage would split the gap in two.
        await eventually(lambda: archiver.Job.SNAPSHOT not in member.archiver._tasks)
        store.failure = None
        await member.archived()
    assert [each.gap for each in member.archive.catalog().stretches()] == [False, True, False]


async def test_compacting_a_full_store_leaves_no_gap_in_an_archive_that_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spilling, "GRACE_S", 60)
    store, options = MemoryStore(), {"quota_backend_bytes": 1 << 20, "backup_lag": HOUR}
    async with Member(tmp_path / "member", store, **options) as member:
        await eventually(lambda: member.archiver._schedule.log_due)  # it is due in an hour
        await put(member, 30, size=30_000)
        await member.do(rpc.CompactionRequest(revision=member.node.store.revision))
        await member.node.sweeper.swept()
    assert whole(store) == (1, 31)


async def test_a_physical_compaction_does_not_wait_for_unreachable_archive_storage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spilling, "GRACE_S", LAG_S)
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await member.archived()
        store.failure = StoreError("no answer")
        await put(member, 20)
        await member.do(rpc.CompactionRequest(revision=member.node.store.revision))
        await asyncio.wait_for(member.node.sweeper.swept(), 60)
        assert member.node.store.compacted_records == 10
        store.failure = None
        await member.archived()
    assert whole(store) == (1, 21)


async def test_a_compaction_during_an_archive_outage_frees_only_archived_records(
    tmp_path: Path,
) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await put(member, 20)
        await member.archived()
        store.failure = StoreError("no answer")
        await put(member, 5)
        await member.do(rpc.CompactionRequest(revision=member.node.store.revision))
        await eventually(lambda: member.node.store.compacted_records == 10)
        assert member.node.sweeper.sweeping
        store.failure = None
        await member.archived()
        assert whole(store) == (1, 26)


@pytest.mark.parametrize("role", [False, True], ids=["keys", "a role"])
async def test_after_an_archiver_crash_a_missed_role_change_needs_a_new_snapshot_but_puts_do_not(
    tmp_path: Path, role: bool
) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await member.archived()
        member.archiver.stop()
        await put(member, 2)
        if role:
            await member.do(rpc.AuthRoleAddRequest(name="unseen"))
        await put(member, 2)
        member.hand_over()
        await member.archived()
    assert member.archive.catalog().plan(3).keys_only == role
    assert len(store.paths("snapshot")) == 1 + role


async def test_a_member_started_from_older_data_begins_a_new_timeline(tmp_path: Path) -> None:
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await member.archived()
    shutil.copytree(tmp_path / "member", tmp_path / "copy")
    for directory, count in (("member", 5), ("copy", 1)):
        async with Member(tmp_path / directory, store) as member:
            member.skip(60 * (6 - count))
            await member.archived()
            await put(member, count)
            await member.archived()
    catalog = member.archive.catalog()
    assert sorted(history.newest.last for history in catalog.timelines) == [2, 6]
    with pytest.raises(ArchiveError, match="several clusters"):
        catalog.plan()
