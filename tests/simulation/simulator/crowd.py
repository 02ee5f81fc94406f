"""A crowd of readers, which calls a member whenever that enters another state."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import TYPE_CHECKING

from pykvd.cluster.node.read.reads import BATCH_DELAY_MAX_S
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import Role
from tests.simulation.simulator.auth_model import ROOT
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.operation import Method

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

NEAR_SECONDS = 0.00005
"""The readers are beside their member, so that they meet states that are soon over."""
CALLS_MIN, CALLS_MAX = 4, 40
"""Of one visit, which ends with the state."""
VISITS_MAX = 2
"""Of one member in one state."""

STATES: dict[str, Callable[[Process], object]] = {
    "installing a snapshot": lambda each: each.node.driver.installing,
    "receiving a snapshot": lambda each: each.snapshots_coming,
    "syncing a change of members": lambda each: each.node.driver.changing,
    "handing over": lambda each: getattr(each.node.raft._raft.role, "transferee", 0),
    "a learner": lambda each: each.node.local.is_learner,
    "a candidate": lambda each: each.node.raft.role not in (Role.LEADER, Role.FOLLOWER),
    "without a leader": lambda each: not each.node.local.leader,
    "in the middle of an entry": lambda each: each.node.committer.paused,
    "the leader": lambda each: each.node.local.is_leader,
    "a follower": lambda _: True,
}
"""A member is in the first state that applies."""


def state_of(process: Process) -> str:
    """One of `STATES`."""
    return next(state for state, applies in STATES.items() if applies(process))


class Crowd(Client):
    """Reads without waiting for answers, so often that rounds of ReadIndex overlap."""

    def __init__(self, world: World) -> None:
        super().__init__(world, -100, ROOT)
        self._states: dict[Process, str] = {}
        self._visits: Counter[tuple[Process, str]] = Counter()
        #: The calls that each member has got since it entered its state, while it is visited.
        self._made: dict[Process, int] = {}

    def stepped(self, process: Process) -> None:
        """Visit a member if its state is new."""
        # Also after the healing, when most members that lag get their snapshots.
        world = self._world
        if not process.serving or world.scheduler.now > world.end - world.plan.quiet_seconds / 2:
            return
        state = state_of(process)
        if self._states.get(process) == state:
            return
        self._states[process] = state
        if self._visits[process, state] < VISITS_MAX:
            self._visits[process, state] += 1
            if process not in self._made:
                self._world.scheduler.after(0.0, partial(self._read, process, state))
            self._made[process] = 0

    def _read(self, process: Process, visited: str) -> None:
        made, state = self._made[process], self._states[process]
        lasts = state == visited and state not in ("the leader", "a follower")
        if not process.serving or made >= (CALLS_MAX if lasts else CALLS_MIN):
            del self._made[process]
            return
        if self.needs_token():
            del self._made[process]
            self.log_in()
            return
        self._world.count(f"read while {state}")
        for _ in range(self._rng.choice((1, 1, 3))):
            key = b"k%d" % self._rng.randrange(self._world.plan.keys)
            request = rpc.RangeRequest(key=key, serializable=self._maybe(0.1))
            self.start(process, Method.RANGE, request)
        self._made[process] += 1
        network = self._world.network.conditions
        pause = max(1.2 * BATCH_DELAY_MAX_S, (2 * network.delay + network.jitter) / 3)
        following = partial(self._read, process, visited if made else state)
        self._world.scheduler.after(pause, following)

    def _delay(self) -> float:
        return NEAR_SECONDS
