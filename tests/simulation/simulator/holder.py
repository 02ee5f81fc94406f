"""A client that gets the latest promise that a deposed leader gives; `lease_check` judges it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.operation import Method

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.operation import Operation

TTL_SECONDS = 6
PAUSE_SECONDS = 0.1


class Holder(Client):
    """Renews a lease at one member while that takes itself for the leader, then lets it expire."""

    _member: Process | None = None
    _lease_id = 0

    def begin(self) -> None:
        """Begin to hold leases."""
        self._next()

    def _next(self) -> None:
        self._world.scheduler.after(PAUSE_SECONDS, self._act)

    def _act(self) -> None:
        world, member = self._world, self._member
        if world.healed:
            return
        if member and self._lease_id and member.running and member.node.local.is_leader:
            self.start(member, Method.KEEP_ALIVE, rpc.LeaseKeepAliveRequest(ID=self._lease_id))
            return
        self._member, self._lease_id = world.leader(), 0
        if self._member:
            request = rpc.LeaseGrantRequest(ID=world.next_number + 1000, TTL=TTL_SECONDS)
            self.start(self._member, Method.GRANT, request)
        else:
            self._next()

    def _learn(self, operation: Operation) -> None:
        self._lease_id = operation.response.ID if operation.response.TTL else 0

    def _repeats(self, operation: Operation, code: int, text: str) -> bool:
        return False
