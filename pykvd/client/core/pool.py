"""Keeps the health of a cluster's endpoints, and chooses the next one. Times are in seconds.

An endpoint that has failed is skipped for a while. A client calls `to_probe` before each `pick`,
which prolongs that time until the probe has ended; so while another endpoint works, no caller tries
a failed one.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from pykvd.client.core.failures import kind_of
from pykvd.client.errors import NoLeader
from pykvd.client.runtime.log import logger

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from pykvd.common.status import RpcError

REST_MIN: Final = 0.1
"""Seconds that an endpoint is skipped after a failure; doubled with each further one."""
REST_MAX: Final = 5.0
OVERDUE: Final = 1.0
"""Seconds without any response after which an endpoint is probed, though no call has failed."""
PROBE_TIMEOUT: Final = 3.0
"""Seconds for a probe; more than an election takes."""


class _State:
    """The health of one endpoint: its recent failures, and until when it is skipped."""

    def __init__(self) -> None:
        self.failures = 0
        self.failing_since = math.inf
        self.rests_until = 0.0
        self.probed_until = 0.0
        """When the running probe ends at the latest; a flag would stay set in a forked child."""
        self.overdue_at = math.inf
        self.absent = False
        """Whether nothing listened there at the last attempt."""
        self.refuses = False
        """Whether the endpoint was absent or had no leader, so that a retry costs little time."""
        self.hangs = False
        """Whether the endpoint's last probe has timed out."""

    def skipped_until(self) -> float:
        return max(self.rests_until, self.probed_until)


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
        needs_tls: bool = False,
    ) -> None:
        """Set up the pool; with `waits`, calls wait for servers even if none has ever responded.

        `stays` sticks to one endpoint until it fails, which saves connections. With `logs` the
        first failure of an endpoint and its recovery are logged. With `needs_tls`, `replace` skips
        URLs of plain text.
        """
        self._waits = waits
        self._stays = stays
        self._logs = logs
        self._needs_tls = needs_tls
        self._states = {endpoint: _State() for endpoint in endpoints}
        self._order = list(self._states.items())
        self._next = 0
        if not self._order:
            raise ValueError("endpoints: at least one is needed")

    @property
    def endpoints(self) -> list[str]:
        """All endpoints."""
        return list(self._states)

    def __str__(self) -> str:
        return ",".join(self.endpoints)

    def __len__(self) -> int:
        return len(self._order)

    def pick(self, now: float, tried: Collection[str] | None = None) -> str:
        """The next endpoint that is not skipped; if all are, the one whose backoff ends first.

        Endpoints in `tried` come last. Of the other skipped ones, those that refuse at once come
        before those that may hang.
        """
        order = self._order
        first = self._next
        count = len(order)
        for step in range(count):
            index = (first + step) % count
            endpoint, state = order[index]
            is_ready = state.rests_until <= now and state.probed_until <= now
            if is_ready and not (tried and endpoint in tried):
                self._next = index if self._stays else (index + 1) % count
                return endpoint

        def rank(index: int) -> tuple[bool, bool, float, int]:
            endpoint, state = order[index]
            slow = tried is not None and not state.refuses
            backoff = state.skipped_until() if state.failures else 0.0
            return endpoint in (tried or ()), slow, backoff, (index - first) % count

        index = min(range(count), key=rank)
        self._next = index if self._stays else (index + 1) % count
        return order[index][0]

    def has_quick(self, now: float, tried: Collection[str]) -> bool:
        """Whether an endpoint that was not tried is likely to respond or refuse at once."""
        others = (state for endpoint, state in self._order if endpoint not in tried)
        return any(state.refuses or state.skipped_until() <= now for state in others)

    def last_to_fail(self, leaderless: Collection[str], tried: Collection[str]) -> str:
        """Of the `leaderless` and the untried endpoints, return the one that worked last."""
        since = dict.fromkeys(leaderless, -math.inf)
        for endpoint, state in self._order:
            if endpoint in leaderless:
                since[endpoint] = state.failing_since
            elif endpoint not in tried and not state.hangs:
                since[endpoint] = min(state.failing_since, state.overdue_at - OVERDUE)
        return max(since, key=since.__getitem__)

    def should_leave(self, endpoint: str) -> bool:
        """Whether an endpoint hangs while another one works."""
        state = self._states.get(endpoint)
        return (
            state is not None
            and state.hangs
            and any(not other.skipped_until() for _, other in self._order)
        )

    @property
    def all_failed(self) -> bool:
        """Whether the last attempt at each endpoint has failed."""
        return all(state.failures for _, state in self._order)

    @property
    def absent(self) -> bool:
        """Whether calls should fail at once: no server has ever responded, and none listens."""
        return not self._waits and all(state.absent for state in self._states.values())

    def failed(
        self, endpoint: str, now: float, *, absent: bool = False, cause: RpcError | None = None
    ) -> None:
        """Skip an endpoint for a while after a failure."""
        state = self._states.get(endpoint)
        if state is not None:
            if self._logs and not state.failures:
                reason = cause.message if cause else ""
                logger().warning("endpoint %s has failed: %s", endpoint, reason or "no answer")
            state.absent = absent
            state.refuses = absent or (cause is not None and kind_of(cause) is NoLeader)
            state.failing_since = min(state.failing_since, now)
            state.rests_until = now + min(REST_MAX, REST_MIN * 2**state.failures)
            state.failures = min(state.failures + 1, 16)

    def asked(self, endpoint: str, now: float) -> None:
        """Record that a call has begun, so that the endpoint is probed if no response comes."""
        state = self._states.get(endpoint)
        if state is not None and state.overdue_at == math.inf:
            state.overdue_at = now + OVERDUE

    def exists(self) -> None:
        """Record that a server has been reached, so that calls wait out outages from now on."""
        self._waits = True

    def responded(self, endpoint: str, *, recovered: bool = True) -> None:
        """Record an endpoint's response; with `recovered`, also clear its recent failures.

        `recovered` is false if a member that is cut off from the cluster could have sent the
        response too.
        """
        self._waits = True
        state = self._states.get(endpoint)
        if state is None:
            return
        state.overdue_at = math.inf
        if (state.failures or state.probed_until) and (recovered or len(self) == 1):
            if self._logs and state.failures:
                logger().info("endpoint %s answers again", endpoint)
            state.failures = 0
            state.failing_since = math.inf
            state.rests_until = state.probed_until = 0.0
            state.refuses = state.hangs = False

    def to_probe(self, now: float) -> list[str]:
        """Return the endpoints whose health probe is due; calls avoid them while it runs."""
        due = []
        for endpoint, state in self._order:
            if (state.failures or state.overdue_at <= now) and state.skipped_until() <= now:
                state.probed_until = now + PROBE_TIMEOUT + REST_MIN
                due.append(endpoint)
        return due

    def probe_failed(self, endpoint: str, seconds: float) -> None:
        """Record a failed health probe; if it ran until its timeout, the endpoint hangs."""
        state = self._states.get(endpoint)
        if state is not None:
            state.probed_until = 0.0
            # A health probe that took about its whole timeout means that the endpoint hangs. Allow
            # some slack, because the server may time out just before the probe does.
            state.hangs = seconds > PROBE_TIMEOUT - REST_MIN

    def replace(self, endpoints: Iterable[str]) -> None:
        """Replace the endpoints; those that stay keep their state."""
        order = list(dict.fromkeys(endpoints))
        if self._needs_tls:
            order = [each for each in order if not each.lower().startswith("http://")]
        if order:
            self._states = {one: self._states.get(one) or _State() for one in order}
            self._order = list(self._states.items())
            self._next = 0
