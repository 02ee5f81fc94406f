"""Everything that is checked while a run goes on; `history` checks the clients' view at its end."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from tests.simulation.simulator.command_check import CommandChecks
from tests.simulation.simulator.operation import SERVED
from tests.simulation.simulator.quotas import check_use
from tests.simulation.simulator.raft_checks import LogChecks, RaftChecks, Violation
from tests.simulation.simulator.state import State
from tests.simulation.simulator.truth import Truth

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.raft import Entry
    from pykvd.store.datadir.storage import Storage
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World


class Checks:
    """Told by the processes what they do."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.raft = RaftChecks()
        self.truth = Truth()
        self.commands = CommandChecks(world)
        self._swept: dict[int, tuple[object, int]] = {}
        self._reached: dict[int, int] = {}

    def opened(self, process: Process, storage: Storage) -> None:
        """The disk was read."""
        self.raft.opened(process, storage)

    def started(self, process: Process) -> None:
        """The node of a new life is made; see what its state machine does from now on."""
        node = process.node
        self.loaded(process)
        self.commands.watch(process)
        node.applier.quotas.count_keys = self._world.plan.page
        node.applier.listeners.insert(0, partial(self.truth.applied, process.id))
        sweep = node.apply_events.compacted

        def compacted() -> None:
            self.truth.compact(node.store.compact_revision, self._world.scheduler.now)
            self._world.count("compacted")
            sweep()

        node.apply_events.compacted = compacted
        proposals = node.writes.proposals
        time_ns = proposals._time_ns

        def date() -> int:
            shown = time_ns()
            self._world.clocks.dated(process.id, shown, self._world.scheduler.now)
            if 2 * len(process.peers.probed) <= len(node.local.membership.members):
                self._world.clocks.without_majority.add((process.id, shown))
            return shown

        proposals._time_ns = date

        def note_pin() -> None:
            # Members hold revisions for their own work, too, such as backups.
            if operation := SERVED.get(None):
                operation.pinned = process.world.scheduler.now

        node.store.on_pinned = note_pin

    def log_of(self, process: Process) -> LogChecks:
        """Who watches over the log of a process."""
        return self.raft.log_of(process)

    def applied(self, process: Process, entries: Sequence[Entry]) -> None:
        """Entries are applied."""
        self.raft.applied(process, entries)
        self.entry_applied(process, entries[-1].index)

    def entry_applied(self, process: Process, index: int) -> None:
        """A member has applied an entry, and nothing behind it yet."""
        state = State.of(process.node.applier)
        self.truth.entry_applied(process.id, index, state, self._world.scheduler.now)
        check_use(process.id, process.node.applier, self.truth)
        self._reached[process.id] = index
        self._world.fleet.changed(self.truth.newest.members)

    def has_state(self, member: int) -> bool:
        """Whether a member has ever had the state after some entry."""
        return self._reached.get(member, 0) > 0

    def stepped(self, process: Process) -> None:
        """A process has finished a turn."""
        self.raft.stepped(process)
        altered = process.serving and process.node.store.backend.altered
        if altered and process is not self._world.rot.victim:
            raise Violation(f"m{process.id} takes its intact store for corrupt: {altered}")
        if process.serving:
            self._check_sweep(process)

    def _check_sweep(self, process: Process) -> None:
        """No sweep passes a held revision. Few reads last long enough to show it themselves."""
        store = process.node.store
        index, before = self._swept.get(process.id, (None, 0))
        self._swept[process.id] = store.index, store.swept_revision
        # A store from a snapshot has another index, and may lack what is held.
        if index is store.index and any(
            before <= pinned < store.swept_revision for pinned in store._pins.values()
        ):
            raise Violation(f"m{process.id} sweeps a revision that a read holds")

    def loaded(self, process: Process) -> None:
        """A member read its store's file; it must hold what others had at its applied index."""
        node, now = process.node, self._world.scheduler.now
        index = node.committer.index
        self.truth.loaded(process.id, index, node.store, State.of(node.applier), now)
        self._reached[process.id] = index

    def _members(self) -> list[Process]:
        """The members as the leader knows them, if there is one."""
        leader = self._world.leader()
        if leader is None:
            return []
        dead = self._world.fleet.dead_learners
        ids = [
            member.id for member in leader.node.local.membership.in_order() if member.id not in dead
        ]
        # One whose addition was committed only now has never been started.
        return [self._world.members[each] for each in ids if each in self._world.members]

    def at_rest(self) -> bool:
        """Whether all members have applied everything."""
        members = self._members()
        if any(process.serving and process.offered.space.alarm.may_disarm() for process in members):
            return False
        return {process.node.committer.index for process in members} == {self.raft.commit}

    def settled(self) -> None:
        """In the quiet phase all members have become equal, and one leads."""
        members = self._members()
        if not members:
            raise Violation("no leader although nothing is broken any more")
        applied = {process.id: process.node.committer.index for process in members}
        if set(applied.values()) != {self.raft.commit}:
            raise Violation(f"members stay apart: {applied} of {self.raft.commit} applied")
        for process in members:
            self.loaded(process)
            if not process.serving:
                raise Violation(f"m{process.id} does not serve clients")
            if self._world.plan.quota_bytes and process.offered.space.alarm.may_disarm():
                raise Violation(f"m{process.id} has room again, and its alarm NOSPACE stays")
