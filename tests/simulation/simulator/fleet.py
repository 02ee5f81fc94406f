"""The machines of a cluster that looks after itself: they lose data, die, leave and arrive.

Only the members' own autopilot changes the membership, no operator. At no time do more voters
lose their data than the cluster can bear, so it has to recover from all of it.
"""

from __future__ import annotations

import shutil
from functools import partial
from typing import TYPE_CHECKING

from pykvd.common.etcd.errors import RpcError
from pykvd.raft import EntryKind
from pykvd.store.datadir.founding import BOOTSTRAP_ENTRY
from tests.simulation.simulator.host import Host
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.config.urls import URL
    from pykvd.store.membership import Member
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

HOSTS_MAX = 6
ID_STEP = 10
"""Host 2 is m2 first, then m12, m22 and so on."""


class Fleet:
    """All machines, by number."""

    def __init__(self, world: World) -> None:
        self.hosts: dict[int, Host] = {}
        self._world = world
        self._rng = world.rng_for("fleet")
        self._ids: set[int] = set()
        self._members: tuple[Member, ...] = ()
        self._voters: set[int] = set()
        self._lost_early: set[int] = set()

    def host(self, number: int) -> Host:
        """A host, new if there is none of this number."""
        if number not in self.hosts:
            self.hosts[number] = Host(self._world, number)
        return self.hosts[number]

    def at(self, url: str) -> Host:
        """The host with a peer URL."""
        for each in self.hosts.values():
            if each.url == url:
                return each
        raise ConnectionRefusedError(111, "Connection refused")

    def next_id(self, url: URL) -> int:
        """An id that no member has had, for the host with a peer URL."""
        number = self.at(str(url)).id
        while number in self._ids or number in self._world.members:
            number += ID_STEP
        self._ids.add(number)
        return number

    @property
    def dead_learners(self) -> set[int]:
        """Members that were lost for good before they had a vote."""
        return self._lost_early - self._voters

    # What happens

    def begin(self) -> None:
        """Let things happen from now on."""
        self._later(self._next, 2.0)

    def _later(self, work: Callable[[], object], seconds: float) -> None:
        self._world.scheduler.after(self._rng.uniform(0.1, 1.0) * seconds, work)

    def _next(self) -> None:
        if self._world.healed:
            return
        self._later(self._next, 5.0)
        self._world.faults.note_trouble()
        members = [each for each in self.hosts.values() if each.is_member]
        seeking = [each for each in self.hosts.values() if each.seeks]
        works = [self._wipe, self._wipe, self._lose, self._leave]
        if len(self.hosts) < HOSTS_MAX:
            works.append(self._arrive)
        if seeking and self._rng.random() < 0.3:
            self._rng.choice(seeking).seek()
        elif members:
            self._rng.choice(works)(self._rng.choice(members))

    def _arrive(self, _: Host) -> None:
        self._world.count("host added")
        self.host(len(self.hosts) + 1).seek()

    def _wipe(self, host: Host) -> None:
        """It comes back soon, without data."""
        if self._destroy(host):
            self._world.count("host wiped")
            self._later(host.seek, 3.0)

    def _lose(self, host: Host) -> None:
        """It does not come back while the run lasts."""
        if self._destroy(host):
            self._world.count("host lost")

    def _lose_learner(self, member: int) -> None:
        """Its machine goes away for good before it has a vote."""
        process = self._world.members.get(member)
        if self._world.healed or process is None or process.gone or member in self._voters:
            return
        if process.running and self._destroy(process.host):
            self._world.count("learner lost")
            self._lost_early.add(member)
            self._later(self._need_a_place, 3.0)

    def _need_a_place(self) -> None:
        """Have another machine need the place of a dead learner."""
        members = [each for each in self.hosts.values() if each.is_member]
        if not self._world.healed and members:
            self._world.faults.note_trouble()
            works = [self._wipe] + [self._arrive] * (len(self.hosts) < HOSTS_MAX)
            self._rng.choice(works)(self._rng.choice(members))

    def _destroy(self, host: Host) -> bool:
        process = host.process
        if process is None or not self._can_spare(process):
            return False
        self._world.note("m%d loses its data", process.id)
        process.crash()
        process.gone = True
        shutil.rmtree(process.disk.directory)
        return True

    def _can_spare(self, lost: Process) -> bool:
        """Whether most voters have their data without this one, whatever change is under way."""
        voters = [self._world.members[each] for each in self._voters]
        left = [each for each in voters if not each.gone]
        if any(not each.running or is_changing(each) for each in left):
            return False
        left = [each for each in left if each is not lost]
        # One without entries votes only after most of the initial members have answered (ADR 9).
        size = self._world.plan.size
        if 2 * sum(each.host.id <= size for each in left) <= size:
            left = [each for each in left if each.node.raft.log_state().last != BOOTSTRAP_ENTRY]
        return 2 * len(left) > len(voters)

    def _leave(self, host: Host) -> None:
        """It is told to leave the cluster, and stops."""
        process = host.process
        if process is None or not process.serving:
            return
        self._world.note("m%d is told to leave", process.id)
        host.leaving = True

        async def leave() -> None:
            try:
                await process.autopilot.leave()
            except RpcError as error:
                self._world.note("m%d does not leave: %s", process.id, error.message)
                host.leaving = False
            else:
                self._world.count("host left")
                process.gone = True
                self._world.scheduler.after(0.0, process.stop)

        process.loop.run(lambda: process.loop.create_task(leave()))

    def removed(self, process: Process) -> None:
        """A member ends because it was removed; its host starts it again."""
        host = process.host
        if self._world.plan.autopilot and not host.leaving:
            self._world.count("host removed")
            self._later(host.seek, 2.0)

    def heal(self) -> None:
        """Bring back the lost hosts that have not been removed, but for those of learners."""
        for host in self.hosts.values():
            process = host.process
            if process and process.id in self.dead_learners:
                continue
            if process and process.gone and process.id in self._known() and not host.seeks:
                host.seek()

    # Checks

    def _known(self) -> dict[int, Member]:
        return {each.id: each for each in self._members}

    def changed(self, members: tuple[Member, ...]) -> None:
        """Look at the members after a change of them."""
        if members == self._members:
            return
        ids, known = {each.id for each in members}, self._known().keys()
        for member in sorted(ids - known) if known and self._world.plan.autopilot else ():
            if self._rng.random() < self._world.plan.learner_losses:
                self._later(partial(self._lose_learner, member), 1.0)
        for _ in self._lost_early & (known - ids):
            self._world.count("dead learner removed")
        self._members = members
        before = self._voters
        self._voters = {each.id for each in self._known().values() if not each.is_learner}
        if not self._world.plan.autopilot or before == self._voters:
            return
        for _ in before - self._voters:
            self._world.count("voter removed")
        for voter in sorted(self._voters - before) if before else ():
            self._world.count("vote given")
            if not self._world.checks.has_state(voter):
                raise Violation(f"m{voter} gets its vote before it has the cluster's state")
        whole = [each for each in self._voters if not self._world.members[each].gone]
        if 2 * len(whole) <= len(self._voters):
            raise Violation(f"of the voters {sorted(self._voters)} only {sorted(whole)} have data")

    def check(self) -> None:
        """In the end every host that is there votes, and there are no other voters."""
        dead = self.dead_learners
        members = {number: each for number, each in self._known().items() if number not in dead}
        there = {each.process.id for each in self.hosts.values() if each.is_member}
        if seeking := [each.id for each in self.hosts.values() if each.seeks]:
            raise Violation(f"hosts {seeking} have not joined")
        if there != members.keys():
            raise Violation(f"the members are {sorted(members)}, but there are {sorted(there)}")
        if learners := [each.id for each in members.values() if each.is_learner]:
            raise Violation(f"members {learners} have no vote")


def is_changing(process: Process) -> bool:
    """Whether a member's log has a change of the members that it has not applied."""
    log = process.node.raft._raft.log
    waiting = log.slice(log.applied + 1, log.last_index + 1) if log.applied < log.last_index else ()
    return any(entry.kind is EntryKind.CONF_CHANGE for entry in waiting)
