"""However long an upload takes, the archive gets every change, and the store does not wait."""

import asyncio
import os
import threading
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest

from pykvd.backup.restore_point import Moment
from pykvd.cluster.archiver import archive_state, backlog, change_journal, spilling
from pykvd.cluster.archiver.archive_check import Inspector, Verdict
from pykvd.cluster.archiver.archive_tip import UNSEEN_CHECKS, UNSHARED, TipFinder
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive import ArchiveError, StoreError
from pykvd.store.archive.links import Link
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend import spool
from tests.harness import eventually
from tests.unit.store.archive.archived import put, whole
from tests.unit.store.archive.cluster import LAG_S, Member, MemoryStore
from tests.unit.store.archive.timed import grant, restore

YEAR = 365 * 86400


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(archive_state, "PAUSE_S", LAG_S)
    monkeypatch.setattr(spilling, "GRACE_S", LAG_S)


class SlowStore(MemoryStore):
    """An upload stops after its first piece until the test lets it go on."""

    def __init__(self):
        super().__init__()
        self.begun, self.open = threading.Event(), threading.Event()

    def write(self, path, pieces):
        if Link.parse(path):
            return super().write(path, pieces)
        first = next(pieces)
        self.begun.set()
        self.open.wait()
        return super().write(path, [first, *pieces])


@asynccontextmanager
async def uploading(directory, **options):
    """A member whose first snapshot is on its way to the store."""
    store = SlowStore()
    async with Member(directory / "member", MemoryStore(), **options) as member:
        member.archive_to(store)
        try:
            await eventually(store.begun.is_set)
            yield member, store
        finally:
            store.open.set()


async def pass_minutes(member, count):
    samples = member.archiver._journal._index_samples
    for _ in range(count):
        last = samples[-1]
        member.skip(61)
        await eventually(lambda last=last: samples[-1] != last)


async def compact(member):
    await member.do(rpc.CompactionRequest(revision=member.node.store.revision))
    await asyncio.wait_for(member.node.sweeper.swept(), 60)


async def check_caught_up(member, directory, leases=()):
    """One snapshot was enough, and no revision is missing."""
    member.store.open.set()
    await member.archived()
    revision = member.node.store.revision
    assert len(member.store.paths("snapshot")) == 1
    assert whole(member.store) == (1, revision)
    assert restore(member.archive, Moment(), directory) == (revision, [*leases])


async def test_changes_made_during_the_first_snapshot_upload_are_archived_after_it(tmp_path):
    async with uploading(tmp_path) as (member, _):
        await put(member, 5)
        await member.do(grant(1))
        await pass_minutes(member, 3)
        await check_caught_up(member, tmp_path, [1])


@pytest.mark.parametrize("kind", ["snapshot", "log"])
async def test_compactions_during_an_upload_leave_no_gap(tmp_path, kind):
    async with uploading(tmp_path) as (member, store):
        if kind == "log":
            await check_caught_up(member, tmp_path)
            store.open.clear()
        for lease in (1, 2, 3):
            await put(member, 20)
            await member.do(grant(lease))
            await compact(member)
        assert member.node.store.compacted_records == 50
        await check_caught_up(member, tmp_path, [1, 2, 3])


@pytest.mark.parametrize("limit", ["STEPS_MAX", "TABLE_CHANGES_MAX"])
async def test_changes_beyond_the_journal_limit_during_an_upload_are_still_archived(
    tmp_path, monkeypatch, limit
):
    monkeypatch.setattr(change_journal, limit, 10)
    async with uploading(tmp_path) as (member, _):
        for lease in range(1, 40):
            await member.do(grant(lease))
            await eventually(lambda: len(member.archiver._journal.tables(0, 1000)) < 8)
        await check_caught_up(member, tmp_path, range(1, 40))


async def test_uploading_an_archive_log_fails_after_the_archiver_discarded_its_pending_changes(
    tmp_path,
):
    async with Member(tmp_path, store := MemoryStore()) as member:
        await put(member, 1)
        await member.archived()
        writer, before = member.archiver._writer, store.paths("log")
        writer.drop()
        for step in (writer.write_log(), writer._upload_backlog(print)):
            with pytest.raises(ArchiveError, match="no longer"):
                await step
        assert store.paths("log") == before


async def test_a_slow_snapshot_upload_does_not_make_the_database_file_grow(tmp_path):
    """Each commit takes new pages while a reader has the old ones."""
    quota = 2 << 20
    async with uploading(tmp_path, quota_backend_bytes=quota) as (member, _):
        for _ in range(150):
            await put(member, 1)
            await member.node.committer.flush()
        assert member.node.store.backend.size < quota / 2
        await check_caught_up(member, tmp_path)


async def test_a_slow_snapshot_upload_is_aborted_when_the_disk_has_no_room_to_spool(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(spool, "RESERVE_BYTES", 1 << 60)
    async with uploading(tmp_path, quota_backend_bytes=2 << 20) as (member, _):
        while not member.archiver.state.error:
            await put(member, 1)
            await member.node.committer.flush()
        assert "the upload is too slow" in member.archiver.state.error


@pytest.mark.parametrize("cause", ["disk", "limit", "damage"])
async def test_losing_the_unarchived_changes_triggers_a_new_snapshot(tmp_path, monkeypatch, cause):
    async with uploading(tmp_path) as (member, store):
        if cause == "disk":
            monkeypatch.setattr(spool, "RESERVE_BYTES", 1 << 60)
        elif cause == "limit":
            monkeypatch.setattr(backlog, "SLACK_BYTES", 0)
        await put(member, 20)
        await compact(member)
        if cause == "damage":
            os.pwrite(member.archiver._writer._backlog.first.content._file.descriptor, b"xx", 50)
        await put(member, 1)
        store.open.set()
        await member.archived()
        assert len(store.paths("snapshot")) == 2
        assert restore(member.archive, Moment(), tmp_path).revision == 22


async def test_the_upload_backlog_limit_shrinks_when_the_store_has_become_smaller():
    backend = AsyncMock(size=1 << 40)
    waiting = backlog.Backlog(backend)
    await waiting.spill(Mock())
    backend.size = 0
    content = Mock(size=2 * backlog.SLACK_BYTES, in_memory=False)
    waiting.logs.append(Mock(content=content))
    await waiting.spill(Mock())
    content.in_memory = True
    with pytest.raises(spool.SpoolError, match="larger than a snapshot"):
        await waiting.spill(Mock())


async def test_a_failed_first_snapshot_upload_leaves_no_orphaned_logs_in_the_archive(tmp_path):
    async with uploading(tmp_path) as (member, store):
        await put(member, 20)
        await compact(member)
        store.failure = StoreError("no answer")
        store.open.set()
        await eventually(lambda: member.archiver.state.failures)
        store.failure = None
        await member.archived()
        assert whole(store) == (21, 21)
        assert not member.archive.catalog().timelines[0].orphans()


async def test_shutdown_archives_the_changes_buffered_during_a_snapshot_upload(tmp_path):
    async with uploading(tmp_path) as (member, store):
        await put(member, 20)
        await compact(member)
        store.open.set()
        await member.archiver.finish()
    assert whole(store) == (1, 21)


async def test_backup_age_metrics_count_a_backup_only_once_it_is_uploaded(tmp_path):
    async with uploading(tmp_path) as (member, _):
        state = member.archiver.state
        await put(member, 20)
        await compact(member)
        assert min(state.restorable_age, state.snapshot_age, state.lag) > 50 * YEAR
        await check_caught_up(member, tmp_path)
        assert max(state.restorable_age, state.snapshot_age, state.lag) < YEAR


async def test_a_new_leaders_backup_age_ignores_logs_that_a_missing_log_makes_unrestorable(
    tmp_path, monkeypatch
):
    async with uploading(tmp_path) as (member, store):
        await check_caught_up(member, tmp_path)
        for _ in range(2):
            member.skip(1000)
            await put(member, 1)
            await member.archived()
        store.open.clear()
        store.delete(store.paths("log")[:1])
        monkeypatch.setattr(Inspector, "check", lambda *_: Verdict())  # it would correct the age
        member.hand_over()
        state = member.archiver.state
        await eventually(lambda: state.last_snapshot)
        assert state.restorable_age >= 2000


async def followers_error(member, store):
    """What a member with this store reports, if `member` is its leader."""
    state = archive_state.ArchiveState(lambda: 0, member.time_ns, LAG_S)
    finder = TipFinder(member.archiver._parts._replace(archive=Archive(store), state=state), 1)
    for _ in range(UNSEEN_CHECKS):
        await finder.check_visible(None)
    return state.error


async def test_a_follower_reports_an_archive_as_not_shared_only_if_it_lacks_the_leaders_uploads(
    tmp_path,
):
    async with uploading(tmp_path) as (member, store):
        assert not await followers_error(member, store)
        store.open.set()
        await member.archived()
        store.open.clear()
        await member.do(rpc.PutRequest(key=b"k"))
        assert not await followers_error(member, store)
        copy = MemoryStore()
        copy.objects = dict(store.objects)
        store.open.set()
        await member.archived()
        assert await followers_error(member, copy) == UNSHARED
        member.node.peers._handlers.clear()  # as a leader of 0.5
        assert await followers_error(member, copy) == UNSHARED
