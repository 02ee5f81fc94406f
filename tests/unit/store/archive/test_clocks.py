"""Whatever the clock does while a member archives, a restore is right or refused.

`archives_0.3` is what 0.3.0 wrote in four simulated runs from which it then restored wrongly.
"""

from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

import pykvd.backup
from pykvd.backup.restore_point import Moment
from pykvd.cluster.archiver.archive_writer import ArchiveWriter
from pykvd.cluster.archiver.archiver import Archiver
from pykvd.cluster.node.local_member import LocalMember
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, ObjectKind, Timeline
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.timeline import RestorePlan
from tests.harness import eventually
from tests.unit.store.archive.cluster import START_NS, Member, MemoryStore, no_majority
from tests.unit.store.archive.timed import (
    DAY,
    HOUR,
    archive,
    grant,
    put,
    restore,
)

pytestmark = pytest.mark.slow

WRITTEN = Path(__file__).parents[3] / "data" / "archives_0.3"


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    async with Member(tmp_path / "member", MemoryStore()) as running:
        yield running


@pytest.mark.parametrize("error", [HOUR, -HOUR, 400 * DAY], ids=["ahead", "behind", "far ahead"])
async def test_one_write_under_a_wrong_clock_makes_only_its_own_time_unrestorable(
    member: Member, tmp_path: Path, error: int
) -> None:
    before = await archive(member, put())
    await archive(member, put())
    member.skip(20)
    member.error_ns = error
    during = member.elapsed_ns()
    await member.do(put())
    member.error_ns = 0
    await member.archived()
    times = [await archive(member, put()) for _ in range(4)]
    assert restore(member.archive, Moment(at=before), tmp_path).revision == 2
    assert restore(member.archive, Moment(at=times[2]), tmp_path).revision == 7
    with pytest.raises(ArchiveError, match=r"clock was wrong.*labels: revision [34] .*--revision"):
        restore(member.archive, Moment(at=during), tmp_path)


async def test_restoring_to_the_time_of_a_first_snapshot_under_a_slow_clock_is_refused(
    tmp_path, monkeypatch
) -> None:
    """The clock is set right while the snapshot waits for the store."""
    # A check outlives `stop` in its thread, and its listing would set the clock right too soon.
    monkeypatch.setattr(Archiver, "_check", AsyncMock())
    store = MemoryStore()
    async with Member(tmp_path / "member", store) as member:
        member.archiver.stop()
        early = member.time_ns()
        member.skip(1)
        await member.do(grant(1))
        store.objects.clear()
        member.error_ns, listing = -DAY, store.list

        def set_right(*part: str) -> object:
            member.error_ns = 0
            return listing(*part)

        store.list = set_right
        member.hand_over()
        await member.archived()
        await archive(member, put())
        late = await archive(member, put())
        await archive(member, put())
        assert member.archive.catalog().timelines[0].oldest.until < early - HOUR
        with pytest.raises(ArchiveError, match="a clock was wrong"):
            restore(member.archive, Moment(at=early), tmp_path)
        assert restore(member.archive, Moment(at=late), tmp_path) == (3, [1])


@pytest.mark.parametrize("error", [DAY, -DAY])
async def test_lease_changes_are_restored_in_order_despite_a_clock_jump(
    member: Member, tmp_path: Path, error: int
) -> None:
    await archive(member, put())
    await archive(member, grant(1))
    member.error_ns = error
    await archive(member, grant(2))
    await archive(member, rpc.LeaseRevokeRequest(ID=1))
    member.error_ns = 0
    await archive(member, rpc.LeaseRevokeRequest(ID=2))
    await archive(member, grant(3))
    assert restore(member.archive, Moment(), tmp_path) == (2, [3])
    await archive(member, put())
    assert restore(member.archive, Moment(2), tmp_path) == (2, [3])


async def test_restoring_by_time_is_refused_if_a_leader_without_quorum_archived_a_backdated_write(
    member: Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = await archive(member, put())
    with monkeypatch.context() as patch:
        patch.setattr(member.node.reads, "read_barrier", no_majority)
        patch.setattr(member.node.writes.proposals, "_time_ns", lambda: member.time_ns() - DAY)
        await archive(member, put())
    await archive(member, put())
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        restore(member.archive, Moment(at=before), tmp_path)


async def test_a_write_from_a_slow_clock_during_the_archivers_quorum_check_is_not_backdated(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    began = {}

    async def write_meanwhile() -> None:
        monkeypatch.delattr(member.node.reads, "read_barrier")  # only once
        member.skip(1)
        with monkeypatch.context() as patch:
            patch.setattr(member.node.writes.proposals, "_time_ns", lambda: member.time_ns() - DAY)
            time_ns = member.time_ns()
            began[await member.do(put())] = time_ns

    monkeypatch.setattr(member.node.reads, "read_barrier", write_meanwhile)
    await archive(member, put())
    ((revision, time_ns),) = began.items()
    (history,) = member.archive.catalog().timelines
    assert min(name.until for name, _ in history.logs if name.last == revision) >= time_ns


@pytest.mark.parametrize("error", [0, -HOUR])
async def test_restoring_by_time_is_refused_if_a_new_leader_archived_an_earlier_backdated_write(
    member: Member, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    """After a quiet time its label still ascends (seed 7400249)."""
    await archive(member, put())
    with monkeypatch.context() as patch:
        patch.setattr(LocalMember, "keeps_leases", False)
        await eventually(lambda: member.archiver._writer is None and not member.archiver._tasks)
        member.skip(7200)
        await eventually(
            lambda: member.archiver._journal._index_samples[-1][0] > member.archiver._clock() - 60
        )
        before = member.time_ns() - HOUR // 2
        patch.setattr(member.node.writes.proposals, "_time_ns", lambda: member.time_ns() + error)
        await member.do(put())
    await eventually(lambda: Name.parse(member.store.paths("log")[-1]).last == 3)
    if error:
        with pytest.raises(ArchiveError, match="a clock was wrong"):
            restore(member.archive, Moment(at=before), tmp_path)
    else:
        assert restore(member.archive, Moment(at=before), tmp_path).revision == 2


async def test_a_restore_refused_for_damage_suggests_an_undamaged_revision(
    member: Member, tmp_path: Path
) -> None:
    for number in (2, 3):
        await archive(member, put())
        await archive(member, put())
        member.skip(3600)
        await eventually(lambda number=number: len(member.store.paths("snapshot")) == number)
    member.archiver.stop()
    for path in member.store.paths("snapshot")[:2]:
        member.store.damage(path)
    with pytest.raises(ArchiveError, match=r"is damaged.* --revision 5,"):
        restore(member.archive, Moment(1), tmp_path)


def test_revisions_missing_from_a_format_1_timeline_come_from_another_only_if_it_is_chosen() -> (
    None
):
    """Two leaders each began one, and nothing says that they are of one cluster (seed 7501281)."""
    deposed, successor, later = Timeline(1, 1, 1), Timeline(1, 2, 1), Timeline(1, 3, 1)
    objects = [
        (deposed, ObjectKind.SNAPSHOT, 1, 1),
        (deposed, ObjectKind.LOG, 1, 4),
        (successor, ObjectKind.SNAPSHOT, 2, 2),
        (successor, ObjectKind.SNAPSHOT, 2, 4),
        (later, ObjectKind.SNAPSHOT, 5, 5),
    ]
    names = [Name(*each, START_NS, START_NS, 0, 0) for each in objects]
    catalog = Catalog([(str(each), 1) for each in names], START_NS)
    assert catalog.plan(3).keys_only
    assert catalog.only(deposed.short).plan(3) == RestorePlan(names[0], [names[1]], 3)


def written(name: str) -> Archive:
    return Archive.open(str(WRITTEN / name))


def test_restoring_by_time_refuses_a_0_3_snapshot_dated_before_its_changes(tmp_path: Path) -> None:
    with pytest.raises(
        ArchiveError, match=r"clock was wrong.* labels: revision 2 .* --revision 2$"
    ):
        restore(written("slow_first_snapshot"), Moment(at=START_NS + 1_643_092_992), tmp_path)


def test_timelines_of_release_0_3_with_wrong_timestamps_restore_as_one_cluster(
    tmp_path: Path,
) -> None:
    assert restore(written("clock_jumps_after_upgrade"), Moment(), tmp_path).revision == 7


@pytest.mark.parametrize("moment", [Moment(), Moment(at=START_NS + 3_017_226_240)])
def test_restore_fails_at_a_damaged_log_of_release_0_3_even_if_it_changes_no_keys(
    tmp_path: Path, moment: Moment
) -> None:
    with pytest.raises(ArchiveError, match=r"is damaged.* --revision 1$"):
        restore(written("damaged_log_without_keys"), moment, tmp_path)
    assert pykvd.backup.verify(str(WRITTEN / "damaged_log_without_keys")).stretches[-1].gap


def test_a_log_of_0_3_that_is_dated_before_its_predecessor_is_not_skipped(tmp_path: Path) -> None:
    assert restore(written("clock_back_in_format_1"), Moment(9), tmp_path) == (9, [1116])


async def test_a_new_leader_with_a_long_uptime_does_not_prune_a_recent_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It saw the snapshot as a follower, and prunes because it cannot take up the history."""
    store, options = MemoryStore(), {"backup_keep": "2h", "backup_every": 600.0}
    async with Member(tmp_path / "member", store, **options) as member:
        await archive(member, put())
        member.error_ns = -DAY
        member.skip(600)
        await eventually(lambda: len(store.paths("snapshot")) == 2)
        member.error_ns = 0
        monkeypatch.setattr(LocalMember, "keeps_leases", False)
        monkeypatch.setattr(ArchiveWriter, "join", None)
        member.hand_over()
        listed, before = store.attempts, set(store.objects)
        await eventually(lambda: store.attempts > listed + 1)
        monkeypatch.setattr(LocalMember, "keeps_leases", True)
        await eventually(lambda: member.archiver.state.failures > 2)
    assert set(store.objects) == before


async def test_a_snapshot_is_archived_undated_if_a_backdated_write_arrives_while_it_is_taken(
    tmp_path: Path,
) -> None:
    """Its label would be from before that write, which it has."""
    store = MemoryStore()
    async with Member(tmp_path / "member", store, backup_every=600.0) as member:
        node, barrier = member.node, member.node.reads.read_barrier

        async def write_meanwhile() -> None:
            node.reads.read_barrier = barrier
            node.writes.proposals._time_ns = lambda: member.time_ns() - DAY
            await member.do(put())
            await barrier()

        node.reads.read_barrier = write_meanwhile
        member.skip(600)
        await eventually(lambda: len(store.paths("snapshot")) == 2)
    name = max(map(Name.parse, store.paths("snapshot")), key=lambda each: each.last)
    assert (name.last, name.since) == (2, 0)
