"""Applies the batch of commands in a Raft entry, then responds to the callers at this member.

The two steps are separate, so that an error while responding to one caller affects neither the
state machine nor the other responses. An unexpected error while applying is not caught here: the
member must stop.

Both steps yield when the time slice of this loop iteration is used up (`apply_queue.py`).
"""

import sys
from collections.abc import Callable, Iterator
from typing import Final, Protocol

from pykvd.cluster.node.observation.audit import Audit
from pykvd.cluster.node.observation.loop_steps import NOTED_S
from pykvd.cluster.node.observation.request_timings import RequestTimings, operation
from pykvd.cluster.node.observation.write_audit import ChangeCause, WriteAudit
from pykvd.cluster.node.responder import UNDELIVERED, refuse
from pykvd.cluster.node.write.proposal import InFlightBatch, Proposal
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common import memory
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.logs import get_logger
from pykvd.common.steps import APPLY_SLICE_S, Budget, T, Work
from pykvd.pb.rpc_pb2 import TxnRequest
from pykvd.store.apply.applier import DROPPED, Applier
from pykvd.store.apply.commands import Command, Request, decode_batch_head, decode_commands
from pykvd.store.apply.identified import start_identified
from pykvd.store.auth.identity import name_of
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.operations import txn_in_steps
from pykvd.store.mvcc.reads import RESPONSE_BYTES_MAX

#: The number of responses that are sent between two checks whether the time slice is used up.
RESPONSES_AT_ONCE: Final = 16
TOO_LARGE: Final = (
    "pykvd: the request was carried out, but its answer exceeds 2 GiB or the member's memory"
)

_log = get_logger("node")


class BatchListener(Protocol):
    """Is told before and after each batch of commands is applied, as the archiver's journal is."""

    def batch_begins(self, index: int) -> None:
        """Note that the batch in the log entry at `index` is about to be applied."""

    def batch_applied(self, index: int, time_ns: int) -> None:
        """Note that the batch at `index` is fully applied; `time_ns` is when it was proposed."""


class Batches:
    """Applies the commands of committed entries in time slices, and responds to their callers."""

    def __init__(
        self,
        applier: Applier,
        proposals: Proposals,
        *,
        timings: RequestTimings,
        audit: Audit,
        write_audit: WriteAudit | None,
        stopwatch: Callable[[], float],
    ) -> None:
        self._applier = applier
        self._store = applier.store
        self._proposals = proposals
        self._timings = timings
        self._audit = audit
        self._stopwatch = stopwatch
        #: When the time slice for applying ends, by the stopwatch; 0 until this loop iteration has
        #: started a slice.
        self._until = 0.0
        #: The command whose application began last, as a `Proposal` if this member proposed it. If
        #: applying blocks the event loop for long, this command is named as the cause.
        self._running: tuple[Command, Request] | Proposal | None = None
        #: Whether the callers of the batch that is being applied wait at this member.
        self._has_callers = True
        #: The function that starts applying one command; the simulation wraps it in its checks.
        self.run = applier.start
        self._write_audit = write_audit
        self.listeners: list[BatchListener] = []

    def begin_slice(self) -> None:
        """Start the time slice for applying, unless this loop iteration has one already."""
        if not self._until:
            self._until = self._stopwatch() + APPLY_SLICE_S

    def end_slice(self) -> None:
        """End the time slice for applying; if it took long, name its last command as the cause."""
        until, self._until = self._until, 0.0
        running = self._running
        if running is None or until <= 0.0:
            return
        if not self._store.suspended:
            self._running = None
        seconds = self._stopwatch() - until + APPLY_SLICE_S
        if seconds <= NOTED_S:
            return
        note = self._timings.loop_steps.note
        if isinstance(running, Proposal):
            user = name_of(running.caller)
            note(
                seconds, f"apply {operation(running.command)}", running.request, running.peer, user
            )
        else:
            note(seconds, f"apply {operation(running[0])}", running[1])

    def cut_slice(self) -> None:
        """End the time slice early, so that applying pauses after the present step."""
        self._until = -1.0

    def overdue(self) -> bool:
        """Return whether this loop iteration's time slice for applying is used up."""
        return self._stopwatch() > self._until

    def may_keep_response(self, size: int) -> bool:
        """Return whether a caller waits here for a response of `size` bytes that can be sent."""
        if not self._has_callers:
            return False
        # Also check that `size` more bytes of memory are free, because the response is built in
        # pieces that are then copied into one buffer.
        return size <= RESPONSE_BYTES_MAX and memory.can_map(size + memory.STACK_BYTES)

    def apply(self, index: int, data: bytes) -> Work[None]:
        """Apply the batch of commands in the entry at `index`, yielding when time is up."""
        for listener in self.listeners:
            listener.batch_begins(index)
        applier = self._applier
        before = self._store.revision
        applier.auth_commands.index = index
        batch, time_ns = decode_batch_head(data)
        flight = self._proposals.take(batch, len(data))
        self._has_callers = flight is not None
        started = perf_counter()
        if flight is None:
            count, failed = yield from self._apply_others(data)
            self._measure(count, failed, perf_counter() - started, None)
            if self._store.revision != before:
                applier.changed(time_ns, before)
            if self._write_audit:
                yield from self._in_slices(self._write_audit.applied(batch.origin))
            self._tell_applied(index, time_ns)
            return
        outcomes: list[bytes | RpcError] = []
        responded = 0
        try:
            failed = yield from self._apply_own(flight, outcomes)
            self._measure(len(outcomes), failed, perf_counter() - started, flight)
            if self._store.revision != before:
                applier.changed(time_ns, before)
            if self._write_audit:
                yield from self._in_slices(self._write_audit.applied(batch.origin))
            while responded < len(outcomes):
                stop = responded + RESPONSES_AT_ONCE
                self._respond(flight.proposals[responded:stop], outcomes[responded:stop])
                responded = stop
                if responded <= len(outcomes) and self.overdue():
                    yield
        finally:
            # Fail the callers that have no response yet. There are some only if applying has
            # raised, or the member stopped while the batch was paused.
            for proposal in flight.proposals[responded:]:
                why = memory.reason_to_stop(sys.exception())
                refuse(proposal.responder, why.code, why.text)
        self._timings.batch_responded()
        self._tell_applied(index, time_ns)

    def _tell_applied(self, index: int, time_ns: int) -> None:
        for listener in self.listeners:
            listener.batch_applied(index, time_ns)

    def _in_slices(self, steps: Iterator[None]) -> Work[None]:
        for _ in steps:
            if self.overdue():
                yield

    def _measure(
        self, count: int, failed: int, seconds: float, flight: InFlightBatch | None
    ) -> None:
        """Record the batch's metrics and log slow commands; an error in that is only logged."""
        try:
            self._timings.batch_applied(count, failed, seconds, flight)
        except Exception:  # noqa: BLE001 - what is applied is applied, measured or not
            memory.explain(_log, "could not measure a batch")

    def _apply_others(self, data: bytes) -> Work[tuple[int, int]]:
        """Apply a batch that has no callers here; return the counts of commands and failed Puts."""
        count = failed = 0
        for command, parsed, caller, write in decode_commands(data):
            if count and self._stopwatch() > self._until:
                yield
            count += 1
            request = parsed
            if type(parsed) is TxnRequest:
                request = yield from self._finish(txn_in_steps(parsed, Budget(self._store.step)))
            self._running = command, request
            if self._write_audit:
                self._write_audit.cause = ChangeCause(command, caller, None)
            try:
                if write is None:
                    outcome = self.run(command, request, caller)
                else:
                    outcome = start_identified(
                        self._applier, self.run, write, command, request, caller
                    )
                if not isinstance(outcome, bytes):
                    yield from self._finish(outcome)
            except CorruptStoreError:
                # Corruption is no refusal of the command: the other members carry it out, so this
                # member must stop.
                raise
            except RpcError as error:
                if command is Command.PUT:
                    failed += 1
                _log.debug("refused while applying", error=str(error))
        return count, failed

    def _apply_own(self, flight: InFlightBatch, outcomes: list[bytes | RpcError]) -> Work[int]:
        """Apply a batch that this member proposed into `outcomes`; return how many Puts failed."""
        run = self.run
        stopwatch = self._stopwatch
        failed = 0
        for each in flight.proposals:
            if outcomes and stopwatch() > self._until:
                yield
            self._running = each
            if self._write_audit:
                self._write_audit.cause = ChangeCause(each.command, each.caller, each)
                if each.write is not None and each.write.doubted:
                    self._write_audit.retried()
            try:
                if each.write is None:
                    outcome = run(each.command, each.request, each.caller)
                else:
                    outcome = start_identified(
                        self._applier, run, each.write, each.command, each.request, each.caller
                    )
                if not isinstance(outcome, bytes):
                    outcome = yield from self._finish(outcome)
                outcomes.append(outcome)
            except CorruptStoreError:
                # Corruption is no refusal of the command: the other members carry it out, so this
                # member must stop.
                raise
            except RpcError as error:
                if each.command is Command.PUT:
                    failed += 1
                # Keep a copy of the error without its traceback, which would form a reference
                # cycle.
                outcomes.append(RpcError(error.code, error.message, error.denied))
        return failed

    def _finish(self, work: Work[T]) -> Work[T]:
        """Run the remaining steps of a long command, yielding when the time slice is used up."""
        while True:
            try:
                next(work)
            except StopIteration as end:
                response: T = end.value
                return response
            if self.overdue():
                yield

    def _respond(self, proposals: list[Proposal], outcomes: list[bytes | RpcError]) -> None:
        for proposal, outcome in zip(proposals, outcomes, strict=True):
            try:
                if outcome is DROPPED:
                    proposal.responder.fail(Code.UNKNOWN, TOO_LARGE)
                elif isinstance(outcome, bytes):
                    proposal.responder.reply(outcome)
                else:
                    self._refuse(proposal, outcome)
            except Exception:  # noqa: BLE001 - the other calls must still be answered
                what = f"could not answer a call of {proposal.command.name.lower()}"
                refuse(proposal.responder, Code.UNKNOWN, memory.explain(_log, what, UNDELIVERED))

    def _refuse(self, proposal: Proposal, error: RpcError) -> None:
        self._audit.refused(proposal.command.name.lower(), proposal.caller, proposal.peer, error)
        proposal.responder.fail(error.code, error.message)
