"""Measure apply times and log slow requests.

Puts are many and alike, so they are timed by the batch; every other command is timed alone. Logging
slow requests costs the others nothing: a batch knows when its first request came.
"""

from collections.abc import Callable
from time import perf_counter, time

from pykvd.apply.applier import Handler, Outcome
from pykvd.apply.commands import Command, Request
from pykvd.histogram import DISK_BOUNDS, REQUEST_BOUNDS, Histogram
from pykvd.logs import get_logger
from pykvd.mvcc.operations import TxnOp
from pykvd.node.describe import describe
from pykvd.node.proposals import Flight, Proposal
from pykvd.steps import Work

#: Lines about slow requests in one second; the next line counts those that were left out.
LINES_PER_SECOND = 10

_OPERATIONS = {Command.COMPACT: "Compaction", Command.PUBLISH: "ClusterMemberAttrSet"}
_log = get_logger("apply")


def operation(command: Command) -> str:
    """The name of a command's operation in etcd's metrics."""
    words = command.name.split("_")
    return _OPERATIONS.get(command) or "".join(word.capitalize() for word in words)


class Meter:
    """Durations of one member's applies and reads, in seconds.

    `apply_limit` is for applying one command (or the Puts of a batch), `request_limit` for a
    request from arrival to answer; `clock` is the loop's, as for the times of flights.
    """

    def __init__(
        self, *, apply_limit: float, request_limit: float, clock: Callable[[], float]
    ) -> None:
        self._apply_limit = apply_limit
        self._request_limit = request_limit
        self._clock = clock
        self._lines = _Budget()
        #: By etcd's name of the operation, and whether it succeeded.
        self.apply_seconds: dict[tuple[str, bool], Histogram] = {}
        self.range_seconds = Histogram(REQUEST_BOUNDS)
        #: Whole requests of this member's clients, from their arrival to the answer.
        self._range_requests = Histogram(DISK_BOUNDS)
        self.request_seconds = {("Range", True): self._range_requests}
        #: Whole batches, and how many commands they held.
        self.batch_seconds = Histogram(DISK_BOUNDS)
        self.batch_sizes = Histogram((1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000))
        #: Applies and reads that took longer than `apply_limit`.
        self.slow = 0
        #: Commands other than Puts in the batch that is being applied.
        self._others: list[tuple[str, bool]] = []
        self._others_seconds = 0.0
        #: Transactions of single keys in the batch, which are timed together with its Puts.
        self._direct = 0
        self._direct_failed = 0

    @property
    def transactions(self) -> int:
        """Transactions applied."""
        found = self.apply_seconds.get(("Txn", True))
        return sum(found.counts) if found else 0

    def timed(self, command: Command, handler: Handler) -> Handler:
        """The handler of a command, timed; Puts and Txns of single keys are timed by the batch."""
        if command is Command.PUT:
            return handler
        name = operation(command)

        def apply(request: Request, *more: object) -> Outcome:
            if isinstance(request, TxnOp) and request.single_keys:
                self._direct += 1
                try:
                    return handler(request, *more)
                except Exception:
                    self._direct_failed += 1
                    raise
            started = perf_counter()
            try:
                outcome = handler(request, *more)
            except Exception:
                self._applied(name, perf_counter() - started, succeeded=False)
                raise
            if isinstance(outcome, bytes):
                return succeeded(request, started, outcome)
            return rest(request, started, outcome)

        def rest(request: Request, started: float, work: Work[bytes]) -> Work[bytes]:
            try:
                response = yield from work
            except Exception:
                self._applied(name, perf_counter() - started, succeeded=False)
                raise
            return succeeded(request, started, response)

        def succeeded(request: Request, started: float, response: bytes) -> bytes:
            seconds = perf_counter() - started
            self._applied(name, seconds, succeeded=True)
            if seconds > self._apply_limit:
                self._too_long(seconds, "", describe(command, request), len(response))
            return response

        return apply

    def _applied(self, name: str, seconds: float, *, succeeded: bool) -> None:
        self._others.append((name, succeeded))
        self._others_seconds += seconds
        self._histogram(name, succeeded=succeeded).observe(seconds)

    def _histogram(self, name: str, *, succeeded: bool) -> Histogram:
        found = self.apply_seconds.get((name, succeeded))
        if found is None:
            found = self.apply_seconds[name, succeeded] = Histogram(REQUEST_BOUNDS)
        return found

    def batch_applied(self, count: int, failed: int, seconds: float, flight: Flight | None) -> None:
        """Record an applied batch of `count` commands, of which `failed` Puts were refused.

        `flight` is given where this member made the batch.
        """
        others, self._others = self._others, []
        together, left = count - len(others), max(0.0, seconds - self._others_seconds)
        self._others_seconds = 0.0
        txns, txns_failed = self._direct, self._direct_failed
        self._direct = self._direct_failed = 0
        shares = (
            ("Put", True, together - txns - failed),
            ("Put", False, failed),
            ("Txn", True, txns - txns_failed),
            ("Txn", False, txns_failed),
        )
        self.batch_seconds.observe(seconds)
        self.batch_sizes.observe(count)
        for name, succeeded, number in shares:
            if number > 0:
                share = left * number / together
                self._histogram(name, succeeded=succeeded).observe_many(share, number)
        if together and left > self._apply_limit:
            self._too_long(left, f"batch of {together} {'writes' if txns else 'puts'} ", "", 0)
        if flight:
            taken = max(0.0, self._clock() - flight.begun)
            for name, succeeded in others:
                self._requested(name, taken, succeeded=succeeded)
            for name, succeeded, number in shares:
                if number > 0:
                    self._requested(name, taken, number, succeeded=succeeded)
            if taken > self._request_limit:
                self._late(flight, seconds)

    def _requested(
        self, name: str, seconds: float, count: int = 1, *, succeeded: bool = True
    ) -> None:
        found = self.request_seconds.get((name, succeeded))
        if found is None:
            found = self.request_seconds[name, succeeded] = Histogram(DISK_BOUNDS)
        found.observe_many(seconds * count, count)

    def ranged(self, request: Request, seconds: float, size: int, waited: float = 0.0) -> None:
        """Record a Range that waited for recent state and was answered with `size` bytes."""
        self.range_seconds.observe(seconds)
        self._range_requests.observe(waited + seconds)
        if seconds > self._apply_limit:
            self._too_long(seconds, "read-only range ", describe(None, request), size)

    def transaction_read(
        self, request: Request, seconds: float, size: int, waited: float = 0.0
    ) -> None:
        """Record a read-only transaction that was answered with `size` bytes."""
        self._requested("ReadonlyTxn", waited + seconds)
        if seconds > self._apply_limit:
            self._too_long(seconds, "read-only txn ", describe(None, request), size)

    def _too_long(self, seconds: float, prefix: str, request: str, size: int) -> None:
        self.slow += 1
        if self._lines.take():
            _log.warn(
                "apply request took too long",
                took=f"{seconds:.6f}s",
                expected_duration=f"{self._apply_limit:g}s",
                prefix=prefix,
                request=request,
                response=f"size:{size}",
                **self._lines.missed(),
            )

    def _late(self, flight: Flight, applying: float) -> None:
        """Log where the time of a batch went, with its first client's request as the example."""
        first = next((each for each in flight.proposals if _remote(each)), None)
        if first is None or not self._lines.take():
            return
        now = self._clock()
        begun = time() - (now - flight.begun)
        fields: dict[str, object] = {
            "start time": f"{begun:.6f}",
            "time spent": f"{now - flight.begun:.6f}s",
            "remote": _remote(first),
            "response type": operation(first.command),
            "request count": len(flight.proposals),
            "request size": sum(len(each.payload) for each in flight.proposals),
            "request content": describe(first.command, first.request),
            "steps": {
                "waiting to be proposed": f"{flight.sent - flight.begun:.6f}s",
                "replicating and syncing": f"{now - applying - flight.sent:.6f}s",
                "applying": f"{applying:.6f}s",
            },
        }
        _log.warn("request stats", **fields, **self._lines.missed())


def _remote(proposal: Proposal) -> str:
    """The address of the client that waits for it; empty if the server itself does."""
    return getattr(proposal.responder, "peer", "")


class _Budget:
    """Limits log lines to a number per second."""

    def __init__(self) -> None:
        self._until = 0.0
        self._left = 0
        self._missed = 0

    def take(self) -> bool:
        """Whether one more line may be written."""
        now = perf_counter()
        if now >= self._until:
            self._until, self._left = now + 1.0, LINES_PER_SECOND
        if not self._left:
            self._missed += 1
            return False
        self._left -= 1
        return True

    def missed(self) -> dict[str, object]:
        """A field with the number of lines left out since the last one, if any."""
        count, self._missed = self._missed, 0
        return {"lines_not_written": count} if count else {}
