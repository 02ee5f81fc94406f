"""Readers: they read ranges at old revisions all the time, with every option of the API."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.auth_model import ROOT
from tests.simulation.simulator.client import Client
from tests.simulation.simulator.operation import Method

if TYPE_CHECKING:
    from tests.simulation.simulator.world import World

THINK_SECONDS = 0.1
RANGES = ((b"k", b"l"), (b"k", b"\0"), (b"\0", b"\0"), (b"k1", b"k5"), (b"k2", b""))


class Reader(Client):
    """One Range, RangeStream or transaction of Ranges after the other, on any member."""

    def __init__(self, world: World, number: int) -> None:
        super().__init__(world, number, ROOT)

    def begin(self) -> None:
        """Read until the faults are over."""
        self._world.scheduler.after(1.0, self._next)

    def _next(self) -> None:
        self._world.scheduler.after(self._rng.expovariate(1 / THINK_SECONDS), self._act)

    def _act(self) -> None:
        if self._world.healed:
            return
        if self.needs_token():
            self.log_in()
            return
        request = self._request()
        if self._maybe(0.2):
            self._start(Method.TXN, self._together(request))
            return
        if self._maybe(0.5):
            self._start(Method.RANGE_STREAM, request)
            return
        if self._maybe(0.5):
            self._sort_and_filter(request)
        self._start(Method.RANGE, request)

    def _request(self) -> rpc.RangeRequest:
        rng, truth = self._rng, self._world.checks.truth
        key, end = rng.choice(RANGES)
        request = rpc.RangeRequest(
            key=key,
            range_end=end,
            serializable=self._maybe(0.5),
            limit=rng.choice((0, 0, 0, 1, 2, 3)),
            keys_only=self._maybe(0.2),
            count_only=self._maybe(0.1),
        )
        if self._maybe(0.8):
            request.revision = rng.randint(max(1, truth.compacted), truth.revision)
        return request

    def _together(self, request: rpc.RangeRequest) -> rpc.TxnRequest:
        """Several Ranges of one moment."""
        others = [self._request() for _ in range(self._rng.randrange(3))]
        for each in others:
            each.serializable = request.serializable
        return rpc.TxnRequest(
            success=[rpc.RequestOp(request_range=each) for each in (request, *others)]
        )

    def _sort_and_filter(self, request: rpc.RangeRequest) -> None:
        """What RangeStream does not do."""
        rng, newest = self._rng, self._world.checks.truth.revision
        kind: Any = rpc.RangeRequest
        request.sort_order = rng.choice(kind.SortOrder.values())
        request.sort_target = rng.choice(kind.SortTarget.values())
        if self._maybe(0.3):
            request.min_mod_revision = rng.randint(0, newest)
            request.max_create_revision = rng.randint(0, newest)
