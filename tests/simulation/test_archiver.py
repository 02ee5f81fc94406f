"""Leaders, clocks and the backup store fail: a restore is what happened, or is refused."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from pykvd.cluster.archiver import archive_writer, change_journal
from pykvd.cluster.archiver.archive_check import Inspector, Verdict
from pykvd.cluster.archiver.archiver import Archiver
from pykvd.cluster.archiver.schedule import Schedule
from pykvd.cluster.archiver.spilling import Spiller
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive import StoreError, retention
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.replay import ArchiveReplay, Part
from pykvd.store.archive.succession import Succession
from pykvd.store.archive.timeline import RestorableTimeline
from tests.harness.excuses import assert_few_skip
from tests.harness.models import new_seeds, seeds
from tests.simulation.simulator.archive_catching_up import run_slow
from tests.simulation.simulator.archive_checks import EXCUSED
from tests.simulation.simulator.archive_clocks import SECOND, Jump
from tests.simulation.simulator.archive_world import (
    CALM,
    LAG_SECONDS,
    ArchiveWorld,
    archiving,
    run_archive,
)
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.run import SeedFailed, run_world

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.store.archive.changes import Changes


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", seeds(160, short=3))
def test_backup_restores_under_random_faults_give_the_true_past_state_or_are_refused(
    seed: int,
) -> None:
    assert run_archive(seed).counts["restored"]


@pytest.mark.long
@pytest.mark.parametrize("block", range(8))
def test_backup_restores_give_the_true_past_state_or_are_refused_for_fresh_seeds(
    block: int,
) -> None:
    """A failure names its seed."""
    assert sum(run_archive(seed).counts["restored"] for seed in new_seeds(block, 25))


def test_restore_by_time_stays_correct_if_compaction_drops_timestamps_not_yet_backed_up():
    def compact():
        store = member.node.applier.store
        reader.enter_context(store.pinning(1))  # the records outlive their times
        request = rpc.CompactionRequest(revision=store.revision)
        world.clients[0].start(member, Method.COMPACT, request)

    with archiving(), ExitStack() as reader:
        world = ArchiveWorld(0, calm=replace(CALM, size=1, seconds=12.0, weights={"lease": 0.0}))
        (member,), at = world.members.values(), world.scheduler.at
        at(3.0, lambda: setattr(world.store, "failure", StoreError("no connection")))
        at(6.0, member.crash)
        at(6.5, member.start)
        at(7.5, compact)
        at(8.0, lambda: setattr(world.store, "failure", None))
        at(12.0, reader.close)
        run_world(world)
    assert world.counts["covered time that its writer could not date"]


def run_with_a_corrected_clock() -> ArchiveWorld:
    """A leader's clock is an hour behind until it is set right; few seeds draw just that."""
    with archiving():
        world = ArchiveWorld(0, calm=replace(CALM, size=1, seconds=12.0))
        world.jumping.jumps.append(Jump(0, -3600 * SECOND, 0.0, 5.0, one_write=False))
        run_world(world)
    return world


def test_restoring_a_backup_to_a_time_skipped_by_a_clock_jump_never_gives_a_wrong_state() -> None:
    assert run_with_a_corrected_clock().counts["restored"]


@pytest.mark.parametrize("block", seeds(10, short=1))
def test_with_correct_clocks_every_time_within_the_archived_range_can_be_restored(
    block: int,
) -> None:
    """In blocks, because a damaged archive may cover no time."""
    worlds = (run_archive(4 * block + each, right_clocks=True) for each in range(4))
    assert sum(each.counts["covered time"] for each in worlds)


def test_restore_by_time_is_refused_where_a_leader_without_a_majority_disputes_the_time() -> None:
    """The leader labels its snapshot with a time that lies in an earlier period."""
    assert run_archive(15280336).counts["covered time that its writer could not date"]


@pytest.mark.long
def test_the_backup_simulation_skips_few_of_its_restore_checks_because_of_clock_skew() -> None:
    runs = [run_archive(seed).counts for seed in range(100, 160)]
    shares = {"restores by time": 0.15, "lives of leases": 0.3, "ends of leases": 0.1}
    # About half of these runs have a wrong clock.
    shares |= {"that times are known": 0.6, "that wrong clocks are corrected": 0.1}
    assert_few_skip(runs, shares)
    counts = sum(runs, Counter[str]())
    assert counts[EXCUSED] < counts["restored by time"] / 10


def test_every_change_is_archived_within_the_configured_backup_lag() -> None:
    with archiving():
        world = ArchiveWorld(0, calm=CALM)
        run_world(world)
    written = [each[:2] for each in world.store.written.values()]
    late = [each for each in world.model.versions if each.applied > written[0][0]]
    assert len(late) > 10
    for version in late:
        archived = min(when for when, revision in written if revision >= version.revision)
        assert archived - version.applied <= LAG_SECONDS * 10**9


@pytest.mark.parametrize("seed", seeds(20, short=1))
def test_the_archive_catches_up_with_a_slow_bucket(seed: int) -> None:
    assert run_slow(seed).caught_up


@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "name", "fault"),
    [
        (Archiver, "_needed_entry", lambda _: None),
        (Schedule, "is_catching_up", False),
        (Spiller, "check_changes", lambda *_, **__: False),
    ],
    ids=["the journal forgets", "snapshots take the link", "nothing is spilled"],
)
def test_the_simulation_detects_an_archive_that_never_catches_up(owner, name, fault, monkeypatch):
    monkeypatch.setattr(owner, name, fault, raising=False)
    with pytest.raises(SeedFailed, match="Violation"):  # noqa: PT012
        for seed in range(40):
            run_slow(seed)


def _auth_is_lost(patch: pytest.MonkeyPatch) -> None:
    """A time within the first log of a new leader gets no users, and auth off."""
    take = ArchiveReplay.take

    def forgetful(self: ArchiveReplay, name: Name, changes: Changes, at: int) -> Part:
        part = take(self, name, changes, at)
        if part.is_last and name.term != self._plan.snapshot.term:
            part.entries.update(dict.fromkeys([("auth", b"enabled"), ("user", b"root")]))
        return part

    patch.setattr(ArchiveReplay, "take", forgetful)


def _holes_are_not_seen(patch: pytest.MonkeyPatch) -> None:
    """Every log counts as the successor of the one before."""
    span = Name.span.fget

    def from_the_start(name: Name) -> tuple[int, int]:
        return (0, name.end) if name.kind is ObjectKind.LOG else span(name)

    patch.setattr(Name, "span", property(from_the_start))


def _the_leader_does_not_check(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Inspector, "check", lambda *_: Verdict())


def _a_cluster_is_guessed(patch: pytest.MonkeyPatch) -> None:
    """The history that ended first is restored without a question."""
    patch.setattr(Catalog, "choose", lambda self, *_: self.lineages()[0])


def _all_histories_are_pruned(patch: pytest.MonkeyPatch) -> None:
    def everything(
        self: Succession, history: RestorableTimeline, *_: int
    ) -> list[RestorableTimeline]:
        return [*(each for each in self._histories if each is not history), history]

    patch.setattr(Succession, "prunable", everything)


def _the_clock_is_believed(patch: pytest.MonkeyPatch) -> None:
    def ages(snapshots: list[Name], now_ns: int, *_: int) -> list[tuple[Name, int]]:
        return [(each, now_ns - each.until) for each in reversed(snapshots)]

    patch.setattr(retention, "_ages", ages)


def _jumps_are_not_noticed(patch: pytest.MonkeyPatch) -> None:
    """The writer marks nothing that a wrong clock has dated."""
    for module in (change_journal, archive_writer):
        patch.setattr(module, "TOLERANCE_NS", 10**18)


def _only_the_newest_snapshot_is_used(patch: pytest.MonkeyPatch) -> None:
    """Refusals are safe, but no backup."""
    patch.setattr(
        RestorableTimeline,
        "is_base",
        lambda self, name: name in [e.name for e in self.snapshots[-1:]] and name not in self._bad,
    )


def _right_clocks_are_doubted(patch: pytest.MonkeyPatch) -> None:
    """The listing agrees with the refusals, so only the model can object."""
    patch.setattr(archive_writer, "_ascend", lambda _: False)


PLANTED = (
    _right_clocks_are_doubted,
    _jumps_are_not_noticed,
    _only_the_newest_snapshot_is_used,
    _auth_is_lost,
    _holes_are_not_seen,
    _the_leader_does_not_check,
    _a_cluster_is_guessed,
    _all_histories_are_pruned,
    _the_clock_is_believed,
)


@pytest.mark.long
@pytest.mark.parametrize("plant", PLANTED, ids=lambda each: each.__name__.strip("_"))
def test_the_archive_simulation_detects_each_planted_fault(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises(SeedFailed, match="Violation") as found:  # noqa: PT012
        run_with_a_corrected_clock()
        for seed in range(200):
            run_archive(seed)
    print(str(found.value).splitlines()[0][:200])
