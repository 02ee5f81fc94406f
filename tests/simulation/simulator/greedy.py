"""A greedy client: keeps many large Puts in flight at one member."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.worker import Worker

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process

IN_FLIGHT = 150
VALUE_BYTES = 20_000
#: Seconds between an answer and the next Put, so that refusals are no busy loop.
PAUSE_SECONDS = 0.1


class Greedy(Worker):
    """Writes a key that the others do not read. It stays with its member while that serves."""

    _member: Process | None = None

    def begin(self) -> None:
        """Start all Puts at once."""
        for _ in range(IN_FLIGHT):
            self._world.scheduler.after(3.0, self._act)

    def _next(self) -> None:
        self._world.scheduler.after(PAUSE_SECONDS, self._act)

    def _act(self) -> None:
        if self._world.scheduler.now < self._world.plan.seconds:
            value = (b"%d." % self._world.next_number).ljust(VALUE_BYTES, b"x")
            self._start(Method.PUT, rpc.PutRequest(key=b"greedy", value=value))

    def _choose_member(self) -> Process:
        if self._member is None or not self._member.serves_all:
            self._member = super()._choose_member()
        return self._member
