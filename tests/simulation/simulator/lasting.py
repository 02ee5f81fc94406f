"""Faults that last: a minority stays broken, and the others must serve while that is so."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.operation import Method, Operation, Outcome
from tests.simulation.simulator.plan import LASTING_UNTIL
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

MEND_AT, BREAK_AT, END_AT = 5.0, 9.0, LASTING_UNTIL
"""When the passing faults end, when the lasting ones begin, and when those end at the earliest."""
RECOVERY_SECONDS = 12.0
"""Ten election timeouts: after these every request to a healthy member must be answered,"""
ANSWER_SECONDS = 4.0
"""within this time."""
SLOW = DiskSpeed(sync=(0.5, 0.8))
TTL_SECONDS = 3


def break_for_good(process: Process, kind: str) -> None:
    """Break a member until `Faults.heal`."""
    network = process.world.network
    others = [each for each in process.world.members if each != process.id]
    match kind:
        case "hung log" | "hung store":
            process.disk.hung.add(kind.split()[1])
        case "slow disk":
            process.disk.speed = SLOW
        case "failing disk":
            process.disk.fail()
        case "deaf":
            network.cut(others, [process.id])
        case "mute":
            network.cut([process.id], others)
        case "half cut off":
            network.cut([process.id], others[:1])
            network.cut(others[:1], [process.id])
        case "frozen":
            process.pause(inf)
        case "dead":
            process.crash()


class Lasting(Client):
    """Breaks members for good; then writes, reads, grants and renews through the others."""

    def __init__(self, world: World) -> None:
        super().__init__(world, 99)
        self.broken: dict[Process, str] = {}
        self._operations: list[Operation] = []

    def begin(self) -> None:
        """Plan the faults."""
        scheduler = self._world.scheduler
        scheduler.at(MEND_AT, self._world.faults.heal)
        scheduler.at(BREAK_AT, self._strike)

    @property
    def _struck(self) -> float:
        """When the faults took effect: a disk that refuses only new files may do so much later."""
        return max(
            next((at for at in each.failed_as_leader if at >= BREAK_AT), BREAK_AT)
            for each in self.broken
        )

    def finish(self) -> None:
        """Let faults that took effect late last their whole time, then check."""
        world = self._world
        while world.scheduler.now < (end := self._struck + END_AT - BREAK_AT):
            world.plan.seconds = end
            world.scheduler.run(end)
        self._check()

    def _strike(self) -> None:
        world, rng = self._world, self._rng
        members = list(world.members.values())
        rng.shuffle(members)
        if rng.random() < 0.7:
            members.sort(key=lambda each: each is not world.leader())
        for process in members[: rng.randint(1, (len(members) - 1) // 2)]:
            kind = self.broken[process] = rng.choice(world.plan.lasting)
            world.note("m%d is broken for good: %s", process.id, kind)
            world.count(f"lasting: {kind}")
            break_for_good(process, kind)
        self._next()

    def _choose_member(self) -> Process:
        return self._rng.choice(
            [each for each in self._world.members.values() if each not in self.broken]
        )

    def _patience(self) -> float:
        return ANSWER_SECONDS

    def _next(self) -> None:
        self._world.scheduler.after(0.2, self._act)

    def _act(self) -> None:
        world = self._world
        if world.healed:
            return
        last = self._operations[-1] if self._operations else None
        if last and last.method is Method.GRANT and last.outcome is Outcome.ANSWERED:
            step = Method.KEEP_ALIVE, rpc.LeaseKeepAliveRequest(ID=last.request.ID)
        elif last and last.method is Method.PUT:
            step = Method.RANGE, rpc.RangeRequest(key=b"k0")
        elif last and last.method is Method.RANGE:
            lease_id = world.next_number + 1000
            step = Method.GRANT, rpc.LeaseGrantRequest(ID=lease_id, TTL=TTL_SECONDS)
        else:
            step = Method.PUT, rpc.PutRequest(key=b"k0", value=b"%d" % world.next_number)
        self._operations.append(self.start(self._choose_member(), *step))

    def _check(self) -> None:
        world = self._world
        broken = ", ".join(f"m{each.id}: {kind}" for each, kind in self.broken.items())
        since, now = self._struck + RECOVERY_SECONDS, world.scheduler.now
        judged = [each for each in self._operations if since <= each.invoked < now - ANSWER_SECONDS]
        assert judged, "no request was made after the time for recovery"
        for each in judged:
            if each.outcome is not Outcome.ANSWERED:
                raise Violation(f"{each} through m{each.member} fails ({each.error}) with {broken}")
        grants = [each for each in self._operations if each.method is Method.GRANT]
        granted = [each for each in grants if each.outcome is Outcome.ANSWERED]
        if not granted:
            raise Violation(f"no lease is granted with {broken}")
        # A new leader gives every lease its whole time again.
        elected = world.checks.raft.elections[-1].time
        due = max(granted[0].returned + ANSWER_SECONDS, elected) + 2 * TTL_SECONDS + 1
        if due < now and granted[0].request.ID not in world.checks.truth.lease_ends:
            raise Violation(f"lease {granted[0].request.ID} does not expire with {broken}")
        leader = world.leader()
        if leader and self.broken.get(leader, "").startswith("hung"):
            raise Violation(f"m{leader.id} leads with {broken}")
