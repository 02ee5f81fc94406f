"""Measures how long commands and reads take, and attributes that time to clients.

Puts are many and alike, so they are timed by the batch; every other command is timed alone.
"""

from collections import Counter
from collections.abc import Callable, Generator
from typing import Final, TypeVar

from pykvd.cluster.node.observation.describe import describe, first_key
from pykvd.cluster.node.observation.loop_steps import NOTED_S, LoopSteps
from pykvd.cluster.node.observation.slow import LineBudget, SlowLog
from pykvd.cluster.node.observation.usage import Usage
from pykvd.cluster.node.write.proposal import InFlightBatch, Proposal
from pykvd.common.clocks import perf_counter
from pykvd.common.histogram import DISK_BOUNDS, REQUEST_BOUNDS, Histogram
from pykvd.common.logs import get_logger
from pykvd.common.steps import Work
from pykvd.net.transport.scheduler import Sender
from pykvd.store.apply.applier import Handler, Outcome
from pykvd.store.apply.commands import Command, Request
from pykvd.store.auth.identity import name_of
from pykvd.store.mvcc.operations import TxnOp

T = TypeVar("T")
R = TypeVar("R")

#: A command that takes more seconds than this to apply is charged to its own client; the time of
#: faster commands is shared by their batch.
LONG_S: Final = 0.001

_OPERATIONS = {Command.COMPACT: "Compaction", Command.PUBLISH: "ClusterMemberAttrSet"}
_log = get_logger("apply")


def operation(command: Command) -> str:
    """Return the name that a command has as an operation in etcd's metrics."""
    words = command.name.split("_")
    return _OPERATIONS.get(command) or "".join(word.capitalize() for word in words)


class RequestTimings:
    """Records how long this member's commands and reads take, and logs the slow ones.

    `apply_limit` is for applying one command (or the Puts of a batch), `request_limit` for a
    request from arrival to response, both in seconds. `clock` is the loop's, like the times in
    `InFlightBatch`.
    """

    def __init__(
        self,
        *,
        apply_limit: float,
        request_limit: float,
        clock: Callable[[], float],
        charge: Callable[[Proposal, float, int], None],
    ) -> None:
        self._apply_limit = apply_limit
        self._request_limit = request_limit
        self._clock = clock
        self._lines = LineBudget()
        self.slow_log = SlowLog(request_limit)
        self.usage = Usage()
        self.loop_steps = LoopSteps(apply_limit)
        #: Returns the user who made a call. The gRPC services set this function, as they know the
        #: logins.
        self.user_of: Callable[[Sender], str] = _no_user
        #: Called for each client with slow commands in a batch. It gets one of those commands,
        #: their total seconds, and the number of the client's commands.
        self.charge = charge
        #: The slow commands of the batch that is being applied, each with its seconds and its
        #: response's size.
        self._long: list[tuple[Command, Request, float, int]] = []
        #: The callers of the last slow batch, and the seconds that it took to replicate and to
        #: apply.
        self._late: tuple[set[object], float, float] = (set(), 0.0, 0.0)
        #: Histograms of the time to apply a command, by etcd's name of the operation and by
        #: success.
        self.apply_seconds: dict[tuple[str, bool], Histogram] = {}
        self.range_seconds = Histogram(REQUEST_BOUNDS)
        #: The latency of Range requests of this member's clients, from arrival to response.
        self._range_requests = Histogram(DISK_BOUNDS)
        self.request_seconds = {("Range", True): self._range_requests}
        #: The time to apply each whole batch of commands.
        self.batch_seconds = Histogram(DISK_BOUNDS)
        #: The number of commands in each applied batch.
        self.batch_sizes = Histogram((1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000))
        #: The number of commands and reads that took longer than `apply_limit`.
        self.slow = 0
        #: The individually timed commands of the batch that is being applied: operation and
        #: success.
        self._others: list[tuple[str, bool]] = []
        self._others_seconds = 0.0
        #: The number of single-key transactions in the batch, which are timed together with its
        #: Puts.
        self._direct = 0
        self._direct_failed = 0

    @property
    def transactions(self) -> int:
        """The number of transactions that this member has applied successfully."""
        found = self.apply_seconds.get(("Txn", True))
        return sum(found.counts) if found else 0

    def timed(self, command: Command, handler: Handler) -> Handler:
        """Wrap a command's handler so that its duration is recorded.

        Puts, and Txns of single keys, are instead timed by the batch.
        """
        if command is Command.PUT:
            return handler
        name = operation(command)

        def apply_txn(request: TxnOp) -> Outcome:
            if not request.single_keys:
                return apply(request)
            self._direct += 1
            try:
                return handler(request)
            except Exception:
                self._direct_failed += 1
                raise

        def apply(request: Request, *more: object) -> Outcome:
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
            if seconds > LONG_S or seconds > self._apply_limit:
                self._long.append((command, request, seconds, len(response)))
            return response

        if command is Command.TXN:
            return apply_txn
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

    def batch_applied(
        self, count: int, failed: int, seconds: float, flight: InFlightBatch | None
    ) -> None:
        """Record an applied batch of `count` commands, of which `failed` Puts were refused.

        `flight` is given where this member made the batch.
        """
        others, self._others = self._others, []
        together = count - len(others)
        left = max(0.0, seconds - self._others_seconds)
        self._others_seconds = 0.0
        txns = self._direct
        txns_failed = self._direct_failed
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
        proposals = flight.proposals if flight else []
        if self._long or self.usage.samples:
            self._attribute(proposals, seconds)
        if together and left > self._apply_limit:
            prefix = f"batch of {together} {'writes' if txns else 'puts'} "
            self._too_long(left, prefix, None, None, 0, *_largest_sender(proposals))
        if flight:
            taken = max(0.0, self._clock() - flight.begun)
            for name, succeeded in others:
                self._requested(name, taken, succeeded=succeeded)
            for name, succeeded, number in shares:
                if number > 0:
                    self._requested(name, taken, number, succeeded=succeeded)
            if taken > self._request_limit:
                replicating = max(0.0, self._clock() - seconds - flight.sent)
                self._late = {each.responder for each in proposals}, replicating, seconds

    def _attribute(self, proposals: list[Proposal], seconds: float) -> None:
        """Charge each slow command's time to its client, and share the rest by command size."""
        long, self._long = self._long, []
        by_request = {id(each.request): each for each in proposals}
        by_peer: dict[str, tuple[Proposal, float]] = {}
        for command, request, took, size in long:
            seconds -= took
            proposal = by_request.get(id(request))
            peer, user = (proposal.peer, _user(proposal)) if proposal else ("", "")
            if proposal:
                by_peer[peer] = proposal, took + by_peer.get(peer, (proposal, 0.0))[1]
                self.usage.add(peer, user, first_key(request), seconds=took)
            if took > self._apply_limit:
                self._too_long(took, "", command, request, size, peer, user)
        counts = Counter(each.peer for each in proposals)
        for peer, (example, total) in by_peer.items():
            if peer:
                self.charge(example, total, counts[peer])
        if self.usage.samples:
            cost = sum(each.cost for each in proposals)
            for each in proposals:
                share = max(0.0, seconds) * each.cost / cost
                self.usage.add(each.peer, _user(each), first_key(each.request), seconds=share)

    def batch_responded(self) -> None:
        """Drop the references to the calls of a slow batch, so that their requests are freed."""
        self._late[0].clear()

    def steps_of(self, call: object, seconds: float) -> dict[str, float] | None:
        """Split a slow write's `seconds` into queueing, replicating and applying; else None."""
        calls, replicating, applying = self._late
        if call not in calls:
            return None
        return {
            "waiting to be proposed": max(0.0, seconds - replicating - applying),
            "replicating and syncing": replicating,
            "applying": applying,
        }

    def _requested(
        self, name: str, seconds: float, count: int = 1, *, succeeded: bool = True
    ) -> None:
        found = self.request_seconds.get((name, succeeded))
        if found is None:
            found = self.request_seconds[name, succeeded] = Histogram(DISK_BOUNDS)
        found.observe_many(seconds * count, count)

    def ranged(
        self, call: Sender, request: Request, seconds: float, size: int, waited: float = 0.0
    ) -> None:
        """Record a Range that `waited` for ReadIndex, ran for `seconds`, and sent `size` bytes."""
        self.range_seconds.observe(seconds)
        self._range_requests.observe(waited + seconds)
        if seconds > self._apply_limit or self.usage.samples:
            self._read(call, "read-only range ", request, seconds, size, waited)

    def transaction_read(
        self, call: Sender, request: Request, seconds: float, size: int, waited: float = 0.0
    ) -> None:
        """Record the duration of a read-only transaction whose response had `size` bytes."""
        self._requested("ReadonlyTxn", waited + seconds)
        if seconds > self._apply_limit or self.usage.samples:
            self._read(call, "read-only txn ", request, seconds, size, waited)

    def _read(
        self, call: Sender, prefix: str, request: Request, seconds: float, size: int, waited: float
    ) -> None:
        user = self.user_of(call)
        # Charge the read's time to its client only if the read had to wait for ReadIndex. Any other
        # read is already charged, as part of its gRPC handler's time or by the method `counted`.
        if waited:
            self.usage.add(call.peer, user, first_key(request), seconds=seconds)
        if seconds > self._apply_limit:
            self._too_long(seconds, prefix, None, request, size, call.peer, user)

    def counted(
        self, call: Sender, request: Request, steps: Generator[T, None, R]
    ) -> Generator[T, None, R]:
        """Wrap a long read's generator, so that the time of each step is charged to its client."""
        while True:
            started = perf_counter()
            try:
                step = next(steps)
            except StopIteration as end:
                result: R = end.value
                return result
            finally:
                seconds = perf_counter() - started
                if seconds > NOTED_S:
                    self.loop_steps.note(
                        seconds, "long read", request, call.peer, self.user_of(call)
                    )
                if self.usage.samples:
                    self.usage.add(
                        call.peer, self.user_of(call), first_key(request), seconds=seconds
                    )
            yield step

    def _too_long(
        self,
        seconds: float,
        prefix: str,
        command: Command | None,
        request: Request | None,
        size: int,
        peer: str,
        user: str,
    ) -> None:
        self.slow += 1
        if self._lines.take(peer):
            _log.warn(
                "apply request took too long",
                took=f"{seconds:.6f}s",
                expected_duration=f"{self._apply_limit:g}s",
                prefix=prefix,
                request="" if request is None else describe(command, request),
                response=f"size:{size}",
                remote=peer,
                user=user,
                **self._lines.missed(),
            )


def _no_user(_call: Sender) -> str:
    return ""


def _user(proposal: Proposal) -> str:
    return name_of(proposal.caller)


def _largest_sender(proposals: list[Proposal]) -> tuple[str, str]:
    """Return the address and user of the client with the largest share of a batch."""
    costs: Counter[tuple[str, str]] = Counter()
    for each in proposals:
        costs[each.peer, _user(each)] += each.cost
    return costs.most_common(1)[0][0] if costs else ("", "")
