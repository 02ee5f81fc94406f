"""Archives that simulated runs have left, written out so that they outlast the generator."""

from contextlib import asynccontextmanager
from pathlib import Path
from unittest import mock

import pytest

from pykvd.backup.restore_point import Moment
from pykvd.backup.verifying import survey
from pykvd.cluster.archiver import archive_state, own_timeline
from pykvd.cluster.archiver.archive_position import NO_MAJORITY, PositionKeeper
from pykvd.cluster.archiver.archive_writer import ArchiveWriter
from pykvd.cluster.archiver.change_feed import ChangeFeed
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.names import Name
from tests.harness import eventually
from tests.unit.store.archive.cluster import LAG_S, Member, MemoryStore, no_majority
from tests.unit.store.archive.listings import A, catalog, snapshot
from tests.unit.store.archive.timed import HOUR, SECOND, archive, grant, put, restore


def is_listed(member: Member, time_ns: int) -> bool:
    """Whether `backup verify`, which reads every object, promises a time."""
    surveyed, _ = survey(member.archive, member.archive.catalog())
    return any(each.dated and each.covers(time_ns) for each in surveyed.stretches())


async def test_a_damaged_logs_time_is_restorable_from_another_log_with_the_same_changes(
    tmp_path: Path,
) -> None:
    """Two leaders archived the same changes, and the later one's log is damaged (seed 700478)."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await archive(member, grant(1))
        await archive(member, put())
    whole = Name.parse(store.paths("log")[-1])
    later = whole._replace(until=whole.until + SECOND, writer=1)
    store.objects[str(later)] = b"damaged"
    assert not is_listed(member, later.until)
    for at in (later.until - SECOND // 2, later.until):
        assert restore(member.archive, Moment(at=at), tmp_path) == (2, [1])
    with pytest.raises(ArchiveError, match=r"does not hold .* --revision 2$"):
        restore(member.archive, Moment(at=later.until + 1), tmp_path)


@pytest.mark.parametrize("is_confirmed", [False, True])
async def test_an_archive_snapshot_is_dated_after_changes_that_a_raft_snapshot_brought_meanwhile(
    tmp_path: Path, is_confirmed: bool
) -> None:
    """A deposed leader installs a snapshot while it takes one for the archive (seed 7600038)."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_log=False, backup_every=600.0) as member:
        node, journal = member.node, member.archiver._journal
        barrier, granted = node.reads.read_barrier, []

        async def install_meanwhile() -> None:
            node.reads.read_barrier = barrier
            await member.do(put())
            member.skip(2)
            # The journal sees no entry of a snapshot, only that the store is another.
            journal._batches.listeners.remove(journal)
            granted.append(member.time_ns())
            await member.do(grant(1))
            journal._batches.listeners.append(journal)
            journal._keys = None
            if not is_confirmed:
                raise TimeoutError

        node.reads.read_barrier = install_meanwhile
        member.skip(600)
        await eventually(lambda: len(store.paths("snapshot")) == 2)
    assert Name.parse(store.paths("snapshot")[-1]).until >= granted[0]


async def test_restoring_by_time_includes_a_lease_granted_just_after_an_archiver_crash(
    tmp_path: Path,
) -> None:
    """Their sample covers a second, in which a lease followed (seed 7840988)."""
    async with Member(tmp_path / "member", MemoryStore()) as member:
        member.archiver.stop()
        await member.do(put())
        member.hand_over()
        await member.do(grant(1))
        at = member.time_ns()
        member.skip(2)
        await archive(member, put())
    assert restore(member.archive, Moment(at=at), tmp_path) == (2, [1])


@pytest.mark.parametrize("is_confirmed", [True, False])
async def test_a_write_from_a_fast_clock_does_not_date_a_snapshot_later_than_it_was_taken(
    tmp_path, monkeypatch, is_confirmed
):
    """The store may change while its export is opened (seed 8110340)."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_log=False, backup_every=600.0) as member:
        node, describe, pinned = member.node, ArchiveWriter._describe, []

        def describe_late(*arguments):
            pinned.append(member.time_ns())
            member.skip(2)
            return describe(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(node.writes.proposals, "_time_ns", lambda: member.time_ns() + HOUR)
            await member.do(put())
        if not is_confirmed:
            node.reads.read_barrier = no_majority
        monkeypatch.setattr(ArchiveWriter, "_describe", describe_late)
        member.skip(600)
        await eventually(lambda: len(store.paths("snapshot")) == 2)
    name = Name.parse(store.paths("snapshot")[-1])
    assert name.until <= pinned[0] if is_confirmed else not name.since


async def test_a_change_stamped_by_a_fast_clock_is_restorable_at_the_time_it_was_applied(
    tmp_path, monkeypatch
):
    """Its clock is 15 s ahead, and a commit 6 s late makes that look like skew (seed 8151230)."""
    async with Member(tmp_path / "member", MemoryStore()) as member:
        await archive(member, put())
        with monkeypatch.context() as patch:
            patch.setattr(
                member.node.writes.proposals, "_time_ns", lambda: member.time_ns() + 9 * SECOND
            )
            await member.do(grant(1))
        granted = member.time_ns()
        member.skip(2)
        await archive(member, put())
    assert restore(member.archive, Moment(at=granted + SECOND), tmp_path) == (2, [1])


@pytest.mark.parametrize("kind", ["log", "snapshot"])
async def test_object_timestamps_do_not_go_back_when_quorum_is_lost(tmp_path, kind):
    """A write commits late, after an object of the other kind; all clocks are right (seed 146)."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await archive(member, put())
        writer = member.archiver._writer

        async def snapshot():
            async with writer.exporting() as write:
                await write()

        first, second = (snapshot, writer.write_log)[:: 1 if kind == "log" else -1]
        with mock.patch.multiple(ArchiveWriter, has_news=False, is_behind=False):
            proposed = member.time_ns()
            member.skip(3)
            await first()
            member.node.writes.proposals._time_ns = lambda: proposed
            await member.do(put())
            member.node.reads.read_barrier = no_majority
            await second()
            assert restore(member.archive, Moment(at=proposed - SECOND), tmp_path).revision == 2


async def test_object_timestamps_do_not_go_back_when_a_new_leader_has_no_quorum(tmp_path):
    """It pins its state before it knows where the archive ends (seed 9410357)."""
    async with Member(tmp_path / "member", MemoryStore()) as member:
        await archive(member, put())
        member.skip(3)
        async with member.archiver._writer.exporting() as write:
            earlier, _ = await write()
        member.archiver.stop()
        member.node.reads.read_barrier = no_majority
        writer = ArchiveWriter(
            member.archiver._parts, ChangeFeed(member.archiver._source, 1 << 30), 1 << 30
        )
        async with writer.exporting() as write:
            await writer.join(member.archive.catalog())
            later, _ = await write()
        writer.drop()
        assert later.since
        assert later.until >= earlier.until


async def test_a_leader_uploads_no_backup_until_a_majority_has_recorded_its_archive_position(
    tmp_path, monkeypatch
):
    """Else its successor would take its objects for a copy's (seed 8210348)."""
    monkeypatch.setattr(archive_state, "PAUSE_S", LAG_S)
    async with Member(tmp_path, MemoryStore()) as member:
        with mock.patch.object(PositionKeeper, "exchange", return_value=False):
            member.archive_to(store := MemoryStore())
            state = member.archiver.state
            await eventually(lambda: state.error or store.paths("snapshot"))
            assert not store.paths("snapshot")
            assert NO_MAJORITY in state.error
        await eventually(lambda: store.paths("snapshot"))


@pytest.mark.parametrize(("revision", "continued"), [(3, 3), (5, None), (7, 7)])
async def test_a_rolled_back_store_resumes_an_archive_timeline_only_if_it_has_its_newest_state(
    revision, continued
):
    """It left the first after revision 3, and has no mark that says so (seed 11110004)."""

    async def had_state(_parts, name):
        return name.last <= revision

    second = A._replace(number=A.number + 1)
    names = [snapshot(last, last, timeline=second if last > 3 else A) for last in (3, 5, 7)]
    with mock.patch.object(own_timeline, "had_state", had_state):
        found = await own_timeline.find_own(None, catalog(*names).timelines)
    assert (found and found.newest.last) == continued


async def test_a_log_from_during_a_snapshots_commit_is_not_dated_before_the_snapshot(tmp_path):
    """The majority is lost after it has confirmed the snapshot; all clocks are right."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        await archive(member, put())
        writer = member.archiver._writer
        live_store = writer._store
        proposed = member.time_ns()
        member.skip(3)

        @asynccontextmanager
        async def export_beside_a_log(receiver):
            writer._store = live_store
            async with live_store.backend.export(receiver) as pinned:
                member.skip(0.1)
                member.node.writes.proposals._time_ns = lambda: proposed
                await member.do(put())
                member.node.reads.read_barrier = no_majority
                await writer.write_log()
                yield pinned

        # A stand-in for the whole store, because a compiled backend cannot be patched.
        writer._store = mock.Mock(backend=mock.Mock(export=export_beside_a_log))
        with mock.patch.multiple(ArchiveWriter, has_news=False, is_behind=False):
            async with writer.exporting() as write:
                await write()
            assert restore(member.archive, Moment(at=proposed - SECOND), tmp_path).revision == 2
