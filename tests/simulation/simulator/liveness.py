"""The liveness mode: after the faults only a majority is healed, and all its calls must finish.

The idea is TigerBeetle's ("Simulation Testing For Liveness", 2023). A run that heals all members
cannot find a call that hangs until a broken member returns. The time bounds are those of
docs/adr/0018-fast-elections.md.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import cycle
from typing import TYPE_CHECKING

from pykvd.cluster.node.leader.leadership import REPORT_TIMEOUT_SHARE
from pykvd.common.etcd.errors import Failure
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.call import ClientCall
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.lasting import break_for_good
from tests.simulation.simulator.operation import Method, Operation, Outcome
from tests.simulation.simulator.plan import ENOUGH_LOG_BYTES, FAULTS, LINK_FAULTS, Plan, draw_plan
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.world import ELECTION_SECONDS, HEARTBEAT_SECONDS, World

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from tests.simulation.simulator.member import Process

CALL_SECONDS = 4 * HEARTBEAT_SECONDS
"""A call finishes so long after its start, the healing, an election or a snapshot."""
BREAK_SECONDS = 2 * HEARTBEAT_SECONDS
"""What a broken connection adds to the break itself."""
LEADER_SECONDS = 8 * ELECTION_SECONDS
"""So long after the healing the majority has the leader that it keeps."""
CHANGE_SECONDS = ELECTION_SECONDS + 1
"""What a change of leader adds to a lease whose remaining time is recorded."""
BACKLOG_MAX = 150
"""Messages and timers that wait at a slow member."""
TTL, LONG_TTL, TERM_SECONDS = 3, 15, 6.0

BROKEN = ("as it is", "dead", "frozen", "deaf", "mute", "half cut off", "hung log")
TROUBLES = ("broken connections", "slow leader", "slow follower", "new leaders")
"""What the majority meets once it has recovered."""


def _draw_plan(rng: Random) -> Plan:
    usual = draw_plan(rng)
    return Plan(
        size=max(3, usual.size),
        seconds=rng.uniform(3.0, 8.0),
        quiet_seconds=8.0,
        faults=tuple(rng.sample((*FAULTS, *LINK_FAULTS, "hung disk"), rng.choice((1, 2, 5)))),
        fault_interval=rng.choice((0.5, 1.5)),
        peace_seconds=2.0,
        # A later straggler would be a fault after the healing.
        network=replace(
            usual.network, delay=0.002, jitter=0.005, straggler_delay=0.2, bandwidth=0.0
        ),
        disk=DiskSpeed(sync=(0.001, 0.01), at_once=usual.disk.at_once),
        snapshot_count=usual.snapshot_count,
        snapshot_catchup=50,
        spare_log_bytes=ENOUGH_LOG_BYTES,
        checkpoint_seconds=10.0,
        clients=0,
        watchers=1,
    )


class Caller(Client):
    """Calls one member at a steady rate, and neither repeats a call nor gives up."""

    def __init__(self, world: LivenessWorld, process: Process) -> None:
        super().__init__(world, process.id)
        self._process = process
        self._methods = cycle((Method.PUT, Method.RANGE, Method.PUT, Method.KEEP_ALIVE))
        self._lease = 1
        self.is_paused = False

    def begin(self) -> None:
        """Make a call, and plan the next."""
        world = self._world
        if world.healed:
            return
        world.scheduler.after(self._rng.uniform(0.0, 0.3), self.begin)
        if self.is_paused or not self._process.serving:
            return
        if self._maybe(0.05):
            self._lease = self.grant(TTL)
            return
        method = next(self._methods)
        requests = {
            Method.PUT: rpc.PutRequest(key=b"k0", value=b"%d" % world.next_number),
            Method.RANGE: rpc.RangeRequest(key=b"k0"),
            Method.KEEP_ALIVE: rpc.LeaseKeepAliveRequest(ID=self._lease),
        }
        self.start(self._process, method, requests[method])

    def grant(self, ttl: int) -> int:
        """Ask for a lease; returns its id."""
        request = rpc.LeaseGrantRequest(ID=self._world.next_number + 1000, TTL=ttl)
        return self.start(self._process, Method.GRANT, request).request.ID

    def _patience(self) -> float:
        return 60.0

    def _repeats(self, operation: Operation, code: int, text: str) -> bool:
        return False


class LivenessWorld(World):
    """Faults, the healing of a majority, and then one of the TROUBLES."""

    replay = "make sim FLAGS=--liveness SEED={}"

    def __init__(self, seed: int, trouble: str = "", plan: Plan | None = None) -> None:
        super().__init__(seed, plan or _draw_plan(self.rng_of(seed, "plan")))
        self._rng = rng = self.rng_for("liveness")
        self._trouble = trouble or TROUBLES[seed % len(TROUBLES)]
        self._majority = rng.sample(list(self.members.values()), self.plan.size // 2 + 1)
        self._others = [each for each in self.members.values() if each not in self._majority]
        self.clients = [Caller(self, each) for each in self._majority]

    def _work(self) -> None:
        super()._work()
        self._recover()
        self.note("the trouble begins: %s", self._trouble)
        self.count(self._trouble)
        getattr(self, "_" + self._trouble.replace(" ", "_"))()
        self.plan.seconds = self.scheduler.now

    def _pass(self, seconds: float) -> None:
        self.scheduler.run(self.scheduler.now + seconds)

    def _transferee(self) -> int:
        leader = self.leader()
        return leader.node.raft.status().transferee if leader else 0

    def _recover(self) -> None:
        healed = self.scheduler.now
        # A transfer to a broken member holds writes until the leader gives it up.
        free = healed + ELECTION_SECONDS * bool(self._transferee())
        self.faults.heal(self._majority)
        for process in self._majority:
            process.disk.hurry()  # a slow write that went on would be a fault after the healing
        for process in self._others:
            kind = self._rng.choice(BROKEN)
            self.note("m%d stays broken: %s", process.id, kind)
            break_for_good(process, kind)
        # For so long the leader may still choose a member by a report from before it broke.
        self._pass(REPORT_TIMEOUT_SHARE * ELECTION_SECONDS)
        if free == healed and self._transferee() in [each.id for each in self._others]:
            free = self.scheduler.now + ELECTION_SECONDS
        self.scheduler.run(healed + LEADER_SECONDS)
        for process in self._majority:
            if not process.serving:
                raise Violation(f"m{process.id} does not serve")
        elections = [each.time for each in self.checks.raft.elections]
        ready = max(free, *elections, *(each.installed_at for each in self._majority))
        self.count(f"recovered in {int((ready - healed) / ELECTION_SECONDS)} election timeouts")
        self._check_calls(healed, ready, CALL_SECONDS)
        self._check_expiry(ready)

    def _check_calls(self, since: float, ready: float, seconds: float) -> None:
        """Each call that was open after `since` ends `seconds` after its start or `ready`."""
        calls = [each for each in self.history if each.returned > since]
        assert calls
        self._pass(seconds)
        for call in calls:
            due = max(call.invoked, ready) + seconds
            if call.returned > due:
                raise Violation(f"{call} at m{call.member} has not finished by {due:.3f}")
            if call.outcome is not Outcome.ANSWERED and not self._may_fail(call):
                raise Violation(f"{call} at m{call.member} fails: {call.error}")

    def _may_fail(self, call: Operation) -> bool:
        """Whether its member has restarted, its time was over, or a snapshot hid its outcome."""
        process = self.members[call.member]
        return (
            call.life != process.life
            or call.returned - call.invoked >= process.config.request_timeout - HEARTBEAT_SECONDS
            or (call.error == Failure.TIMEOUT.text and call.invoked < process.installed_at)
        )

    def _check_expiry(self, ready: float) -> None:
        kinds = Method.GRANT, Method.KEEP_ALIVE
        renewed = {each.request.ID: each.returned for each in self.history if each.method in kinds}
        for lease in self._majority[0].node.applier.lessor.leases:
            # A leader that has just started waits two election timeouts.
            due = max(renewed[lease], ready + 2 * ELECTION_SECONDS) + TTL + 1
            if due < self.scheduler.now:
                raise Violation(f"lease {lease} has not ended by {due:.3f}")

    def _follower(self) -> Process:
        return self._rng.choice([each for each in self._majority if each is not self.leader()])

    # The troubles

    def _broken_connections(self) -> None:
        for _ in range(3):
            pair = [self.leader(), self._follower()]
            self._rng.shuffle(pair)
            self._break(*pair)
        # A later write would show the leader the gap. The follower must ask about its last one.
        for client in self.clients:
            client.is_paused = True
        follower = self._follower()
        request = rpc.PutRequest(key=b"k0", value=b"%d" % self.next_number)
        put = partial(self.clients[0].start, follower, Method.PUT, request)
        self._break(follower, self.leader(), meanwhile=put)

    def _break(
        self, sender: Process, receiver: Process, meanwhile: Callable[[], object] = lambda: None
    ) -> None:
        began = self.scheduler.now
        self.note("the connection from m%d to m%d breaks", sender.id, receiver.id)
        self.network.cut([sender.id], [receiver.id])
        sender.links.reset(receiver)
        meanwhile()
        self._pass(self._rng.uniform(0.05, 0.4))
        self.faults.reconnect([sender, receiver])
        back = self.scheduler.now
        self._pass(1.0)
        self._check_calls(began, back, BREAK_SECONDS)

    def _slow_leader(self) -> None:
        # The renewal of a lease that the leader has not applied yet waits in its queue three times:
        # as a call, for the round of a read barrier, and for its answer.
        self._read_beside(self.leader(), 0.002, queues=3)

    def _slow_follower(self) -> None:
        self.faults.heal()
        self._pass(LEADER_SECONDS)
        self.faults.transfer(self._majority[0].id)
        self._pass(ELECTION_SECONDS)
        self._read_beside(self._others[0], 0.01, queues=0)

    def _read_beside(self, slow: Process, message_seconds: float, queues: int) -> None:
        """Start 100 reads a second at each member, while one takes long for each message.

        A call may wait `queues` times for the slow member's whole backlog.
        """
        began, slow.message_seconds = self.scheduler.now, message_seconds
        for _ in range(300):
            for process in self._majority:
                call = ClientCall(lambda *_: None)
                process.loop.run(partial(process.node.reads.read_later, call, bytes))
                self._pass(0.01 / len(self._majority))
            if slow.loop.backlog > BACKLOG_MAX:
                raise Violation(f"messages pile up at m{slow.id}")
        self._check_calls(began, began, CALL_SECONDS + queues * BACKLOG_MAX * message_seconds)
        slow.message_seconds = 0.0

    def _new_leaders(self) -> None:
        lease = self.clients[0].grant(LONG_TTL)
        elections = self.checks.raft.elections
        # The first leader's time does not count: it has recorded nothing.
        before, end = len(elections), self.scheduler.now + TERM_SECONDS + LONG_TTL + 1
        while lease not in self.checks.truth.lease_ends:
            due = end + (len(elections) - before) * CHANGE_SECONDS
            if self.scheduler.now > due:
                raise Violation(f"lease {lease} has not ended by {due:.3f}")
            self._pass(TERM_SECONDS)
            self.faults.transfer(self._follower().id)
