"""The network between members and from clients to members: slow, lossy, cut in any shape."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from tests.simulation.simulator.loop import Scheduler


@dataclass(slots=True)
class NetworkConditions:
    """How bad the network is; times in seconds, the others are probabilities of a message."""

    delay: float = 0.002
    jitter: float = 0.005
    straggler: float = 0.0
    straggler_delay: float = 0.5
    loss: float = 0.0
    duplication: float = 0.0
    bandwidth: float = 0.0
    """Bytes a second from one member to another; 0 is no limit."""


class Network:
    """Carries calls of `deliver` from one address to another; no order is kept."""

    def __init__(self, scheduler: Scheduler, rng: Random, conditions: NetworkConditions) -> None:
        self.conditions = conditions
        self.counts = {"sent": 0, "lost": 0, "cut": 0, "duplicated": 0, "straggled": 0}
        self._scheduler = scheduler
        self._rng = rng
        self._cut: set[tuple[int, int]] = set()
        #: The cuts at which a firewall refuses connections.
        self.rejected: set[tuple[int, int]] = set()
        self._busy_until: dict[tuple[int, int], float] = {}

    def cut(self, sources: Iterable[int], targets: Iterable[int]) -> None:
        """Nothing passes from any of `sources` to any of `targets` from now on."""
        targets = list(targets)
        self._cut.update((source, target) for source in sources for target in targets)

    def heal(self) -> None:
        """Everything passes again."""
        self._cut.clear()
        self.rejected.clear()

    def mend(self, source: int, target: int) -> None:
        """This way passes again."""
        self._cut.discard((source, target))
        self.rejected.discard((source, target))

    def passes(self, source: int, target: int) -> bool:
        """Whether the way is not cut."""
        return (source, target) not in self._cut

    def occupy(self, source: int, target: int, size: int) -> float:
        """Queue bytes on a link; returns the seconds until the last of them has left."""
        if not self.conditions.bandwidth:
            return 0.0
        now = self._scheduler.now
        free = max(now, self._busy_until.get((source, target), 0.0))
        self._busy_until[source, target] = end = free + size / self.conditions.bandwidth
        return end - now

    def send(
        self,
        source: int,
        target: int,
        deliver: Callable[[], None],
        lost: Callable[[], None] | None = None,
        *,
        transfer: float = 0.0,
        once: bool = False,
    ) -> None:
        """Deliver once, never or (but with `once`) twice; `lost` may be told when it is never.

        `transfer` seconds are added for the size of what is sent.
        """
        rng, conditions = self._rng, self.conditions
        self.counts["sent"] += 1
        luck = rng.random()
        if luck < conditions.loss:
            self.counts["lost"] += 1
            self._report(lost)
            return
        self._after(self._delay() + transfer, source, target, deliver, lost)
        if luck > 1 - conditions.duplication and not once:
            self.counts["duplicated"] += 1
            self._after(self._delay() + transfer, source, target, deliver, None)

    def _delay(self) -> float:
        rng, conditions = self._rng, self.conditions
        delay = conditions.delay + rng.random() * conditions.jitter
        if conditions.straggler and rng.random() < conditions.straggler:
            self.counts["straggled"] += 1
            delay += rng.random() * conditions.straggler_delay
        return delay

    def _after(
        self,
        delay: float,
        source: int,
        target: int,
        deliver: Callable[[], None],
        lost: Callable[[], None] | None,
    ) -> None:
        def arrive() -> None:
            # A cut also drops the messages in flight.
            if self._cut and (source, target) in self._cut:
                self.counts["cut"] += 1
                self._report(lost)
            else:
                deliver()

        self._scheduler.after(delay, arrive)

    def _report(self, lost: Callable[[], None] | None) -> None:
        if lost is not None:
            self._scheduler.after(self._delay(), lost)
