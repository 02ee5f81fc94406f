"""Observes a call's attempts, to report unreachable servers and give etcdctl's error texts."""

import math
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar, cast

from pykvctl.connection.dialling import reason_of
from pykvctl.connection.endpoints import parse_endpoint
from pykvctl.connection.transport import FlagStream
from pykvctl.errors import RequestError, UnreachedError
from pykvd.client.core.failures import kind_of
from pykvd.client.core.steps import Open, Plan, Receive, Send, Step, continues_call
from pykvd.client.errors import EtcdError, NoLeader
from pykvd.client.transport import CallError
from pykvd.common.status import DEADLINE, Code

T = TypeVar("T")

Tell = Callable[[dict[str, str]], None]


class OutageTracker:
    """Tracks an outage, and calls `tell` once no server has responded for the timeout.

    `tell` gets the reason for each server's address. All threads of a command share one instance: a
    response to any of them ends the outage.
    """

    def __init__(self, servers: int, timeout_s: float, tell: Tell) -> None:
        self._servers = servers
        self._timeout_s = timeout_s
        self._tell = tell
        self._lock = threading.Lock()
        self._since: float | None = None
        self._reasons: dict[str, str] = {}
        self._told = False

    def begin(self) -> None:
        """Record the start of a call; the outage counts from the first unanswered call."""
        with self._lock:
            if self._since is None:
                self._since = time.monotonic()

    def fail(self, address: str, reason: str) -> None:
        """Note why a server could not be reached."""
        with self._lock:
            self._reasons[address] = reason
            waited = 0.0 if self._since is None else time.monotonic() - self._since
            untried = len(self._reasons) < self._servers
            if self._told or untried or waited < self._timeout_s:
                return
            self._told = True
            reasons = dict(self._reasons)
        self._tell(reasons)

    def reasons(self) -> dict[str, str]:
        """Return why each server was unreachable since the last response, by address."""
        with self._lock:
            return dict(self._reasons)

    def end(self) -> None:
        """End the outage, because a server has responded."""
        if self._since is None:
            return
        with self._lock:
            self._since = None
            self._reasons.clear()
            self._told = False


class Attempts:
    """Observes the attempts of one client call, and reports their failures to `outage`.

    With `quiet`, failures lead to no notice.
    """

    def __init__(
        self, outage: OutageTracker, deadline: float = math.inf, *, quiet: bool = False
    ) -> None:
        self._outage = outage
        self._deadline = deadline
        self._quiet = quiet
        self.failure: CallError | None = None
        """How the last failed attempt ended."""
        self._unreported: CallError | None = None
        """The last failure, reported only if the plan retries: then the command is waiting."""
        self.address = ""
        """The server of the last attempt."""

    def follow(self, plan: Plan[T]) -> Plan[T]:
        """Run the generator that implements a client call, and record how each attempt ends."""
        advance: Callable[[], Step] = partial(next, plan)
        while True:
            try:
                step = advance()
            except StopIteration as done:
                return cast("T", done.value)
            self._begin(step)
            if continues_call(step):
                step = step._replace(plan=self.follow(step.plan))
            try:
                result = yield step
            # The client library implements each call as a generator (`plan`) that yields I/O steps.
            # Throw every exception of a step into that generator, which decides how to handle it.
            except BaseException as failure:  # noqa: BLE001
                if isinstance(failure, CallError):
                    self.failure = failure
                    # A "no leader" error is no outage: the member that sent it was reached.
                    self._unreported = None if kind_of(failure) is NoLeader else failure
                advance = partial(plan.throw, failure)
            else:
                if isinstance(step, Send | Receive):
                    self._outage.end()
                advance = partial(plan.send, result)

    def _begin(self, step: Step) -> None:
        failure, self._unreported = self._unreported, None
        if failure is not None and failure.code == Code.UNAVAILABLE and not self._quiet:
            self._outage.fail(self.address, reason_of(failure.message))
        if isinstance(step, Send | Open):
            self._outage.begin()
            self.address = parse_endpoint(step.endpoint).address
        elif isinstance(step, Receive) and isinstance(step.stream, FlagStream):
            self.address = step.stream.endpoint.address

    def explain(self, error: EtcdError) -> RequestError:
        """Convert an error of `pykvd.client` to the error that etcd's Go client would give."""
        if error.timed_out and error.code != Code.DEADLINE_EXCEEDED:
            self.address = ""
            return UnreachedError(error.message)
        # At the deadline the server's own error may arrive before the transport times out. Report
        # both cases as the same timeout.
        if time.monotonic() >= self._deadline:
            return RequestError("DeadlineExceeded", DEADLINE)
        # Report the last recorded gRPC failure only if it caused this error, because it may instead
        # stem from a preparatory request of the same client call, such as a refused Writes.Begin.
        is_cause = self.failure is not None and self.failure.message in error.message
        return request_error(self.failure if self.failure and is_cause else error)


def request_error(failure: CallError | EtcdError) -> RequestError:
    """Convert a failed call to a RequestError, with the gRPC code spelled as in Go."""
    name = Code(failure.code).name.title().replace("_", "")
    return RequestError("Canceled" if name == "Cancelled" else name, failure.message)
