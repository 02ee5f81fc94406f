"""What a process learns of its connections: that they are made, reset or refused."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from pykvd.raft import Link

if TYPE_CHECKING:
    from tests.simulation.simulator.member import Process

DIAL_SECONDS = 2.0
"""Between two attempts; so long it may also take to notice that a peer is silent."""


class Links:
    """The connections of one life of a process."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._loop = process.loop
        self._rng = process.world.rng_for(f"links {process.id}/{process.life}")
        #: The life of each peer that is connected.
        self._open: dict[int, int] = {}
        self._keep_dialling()

    def _keep_dialling(self) -> None:
        self._loop.call_later(DIAL_SECONDS, self._keep_dialling)
        for peer in self._world.members.values():
            self.dial(peer)

    def reset(self, peer: Process) -> None:
        """The connection ends, and the process dials again."""
        self._loop.call_later(self._delay(), self._close, peer)
        self.dial(peer)

    def dial(self, peer: Process) -> None:
        """Learn the state of the link, after a round trip."""
        conditions = self._world.network.conditions
        if peer is not self._process:
            seconds = conditions.delay + conditions.jitter + self._delay()
            self._loop.call_later(seconds, self._dialled, peer)

    def _delay(self) -> float:
        conditions = self._world.network.conditions
        return conditions.delay + self._rng.random() * conditions.jitter

    def _close(self, peer: Process) -> None:
        if self._open.pop(peer.id, None):
            self._process.node.peer_events.link_changed(peer.id, Link.DOWN)

    def _dialled(self, peer: Process) -> None:
        network, own = self._world.network, self._process.id
        report = partial(self._process.node.peer_events.link_changed, peer.id)
        passes = network.passes(own, peer.id) and network.passes(peer.id, own)
        if passes and peer.running and self._open.get(peer.id) == peer.life:
            return
        self._close(peer)
        if passes and peer.running:
            self._open[peer.id] = peer.life
            report(Link.UP)
        elif (own, peer.id) in network.rejected or (passes and peer.refuses):
            report(Link.REFUSED)
