"""Chooses the next endpoint of a cluster. Times are arguments, in seconds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client.log import logger

if TYPE_CHECKING:
    from collections.abc import Iterable

REST_MIN: Final = 0.1
"""Seconds that an endpoint is skipped after a failure; doubled with each further one."""
REST_MAX: Final = 5.0


class _State:
    """The state of one endpoint."""

    __slots__ = ("absent", "failures", "rests_until")

    def __init__(self) -> None:
        self.failures = 0
        self.rests_until = 0.0
        self.absent = False
        """Whether nothing listened there at the last attempt."""


class Pool:
    """Round robin over the endpoints that have not failed lately.

    Invariant: never empty.
    """

    def __init__(
        self,
        endpoints: Iterable[str],
        *,
        waits: bool = False,
        stays: bool = False,
        logs: bool = False,
    ) -> None:
        """`waits`: wait for servers even if none has ever answered.

        `stays` sticks to one endpoint until it fails, which saves connections. With `logs` the
        first failure of an endpoint and its recovery are logged.
        """
        self._waits = waits
        self._stays = stays
        self._logs = logs
        self._states = {endpoint: _State() for endpoint in endpoints}
        self._order = list(self._states)
        self._next = 0
        if not self._order:
            raise ValueError("endpoints: at least one is needed")

    @property
    def endpoints(self) -> list[str]:
        """All endpoints."""
        return list(self._order)

    def __len__(self) -> int:
        return len(self._order)

    def pick(self, now: float) -> str:
        """The next endpoint that is not skipped; if all are, the one whose backoff ends first."""
        order = self._order
        count = len(order)
        for step in range(count):
            index = (self._next + step) % count
            if self._states[order[index]].rests_until <= now:
                self._next = index if self._stays else (index + 1) % count
                return order[index]
        return min(order, key=lambda endpoint: self._states[endpoint].rests_until)

    @property
    def absent(self) -> bool:
        """Whether there is no server to wait for: none has answered yet, and none listens."""
        return not self._waits and all(state.absent for state in self._states.values())

    def failed(self, endpoint: str, now: float, *, absent: bool = False, reason: str = "") -> None:
        """Skip an endpoint for a while after a failure."""
        state = self._states.get(endpoint)
        if state is not None:
            if self._logs and not state.failures:
                logger().warning("endpoint %s has failed: %s", endpoint, reason or "no answer")
            state.absent = absent
            state.rests_until = now + min(REST_MAX, REST_MIN * 2**state.failures)
            state.failures = min(state.failures + 1, 16)

    def answered(self, endpoint: str) -> None:
        """Record that an endpoint works."""
        self._waits = True
        state = self._states.get(endpoint)
        if state is not None and state.failures:
            if self._logs:
                logger().info("endpoint %s answers again", endpoint)
            state.failures = 0
            state.rests_until = 0.0

    def replace(self, endpoints: Iterable[str]) -> None:
        """Replace the endpoints; those that stay keep their state."""
        order = list(dict.fromkeys(endpoints))
        if order:
            self._states = {one: self._states.get(one) or _State() for one in order}
            self._order, self._next = order, 0
