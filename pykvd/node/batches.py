"""Batches of commands: applied first, then answered where their callers wait at this member.

The two steps are separate, so that an error while answering one caller affects neither the state
machine nor the other answers. An unexpected error while applying is not caught here: the member
must stop.
"""

from time import perf_counter
from typing import Final

from pykvd.apply.applier import Applier
from pykvd.apply.commands import Command, decode_batch_head, decode_commands
from pykvd.errors import Code, Failure, RpcError
from pykvd.logs import get_logger
from pykvd.node.audit import Audit
from pykvd.node.meter import Meter
from pykvd.node.proposals import Flight, Proposal, Proposals
from pykvd.node.responder import refuse

#: Error for a call whose reply could not be delivered although its command took effect.
UNDELIVERED: Final = "pykvd: the request was carried out, but its answer could not be delivered"

_log = get_logger("node")


class Batches:
    """Takes the data of committed entries to the state machine."""

    def __init__(
        self, applier: Applier, proposals: Proposals, *, meter: Meter, audit: Audit
    ) -> None:
        self._applier = applier
        self._store = applier.store
        self._proposals = proposals
        self._meter = meter
        self._audit = audit
        #: Runs one command; the simulation puts its checks around it.
        self.run = applier.apply

    def apply(self, index: int, data: bytes) -> None:
        """Apply the batch of the entry at `index`."""
        applier, before = self._applier, self._store.revision
        applier.auth_commands.index = index
        batch, time_ns = decode_batch_head(data)
        flight = self._proposals.take(batch)
        outcomes: list[bytes | RpcError] = []
        started = perf_counter()
        if flight is None:
            count, failed = self._apply_others(data)
        else:
            count, failed = len(flight.proposals), self._apply_own(flight, outcomes)
        self._measure(count, failed, perf_counter() - started, flight)
        if self._store.revision != before:
            applier.changed(time_ns, before)
        if flight is not None:
            self._answer(flight.proposals, outcomes)

    def _measure(self, count: int, failed: int, seconds: float, flight: Flight | None) -> None:
        """Count the batch. Never raises: it looks at the calls, for the log of slow ones."""
        try:
            self._meter.batch_applied(count, failed, seconds, flight)
        except Exception:  # noqa: BLE001 - what is applied is applied, measured or not
            _log.exception("could not measure a batch")

    def _apply_others(self, data: bytes) -> tuple[int, int]:
        """Apply a batch without callers at this member; counts commands, and Puts that failed."""
        count = failed = 0
        for command, request, caller in decode_commands(data):
            count += 1
            try:
                self.run(command, request, caller)
            except RpcError as error:
                failed += command is Command.PUT
                _log.debug("refused while applying", error=str(error))
        return count, failed

    def _apply_own(self, flight: Flight, outcomes: list[bytes | RpcError]) -> int:
        """Apply a batch of this member and collect its outcomes; counts the Puts that failed."""
        run, failed = self.run, 0
        try:
            for each in flight.proposals:
                try:
                    outcomes.append(run(each.command, each.request, each.caller))
                except RpcError as error:
                    failed += each.command is Command.PUT
                    outcomes.append(error)
        except Exception:
            for proposal in flight.proposals:
                refuse(proposal.responder, Failure.STOPPED.code, Failure.STOPPED.text)
            raise
        return failed

    def _answer(self, proposals: list[Proposal], outcomes: list[bytes | RpcError]) -> None:
        for proposal, outcome in zip(proposals, outcomes, strict=True):
            try:
                if isinstance(outcome, bytes):
                    proposal.responder.reply(outcome)
                else:
                    self._refuse(proposal, outcome)
            except Exception:  # noqa: BLE001 - one call's trouble is not that of the others
                _log.exception("could not answer a call", command=proposal.command.name.lower())
                refuse(proposal.responder, Code.UNKNOWN, UNDELIVERED)

    def _refuse(self, proposal: Proposal, error: RpcError) -> None:
        peer = getattr(proposal.responder, "peer", "")
        self._audit.refused(proposal.command.name.lower(), proposal.caller, peer, error)
        proposal.responder.fail(error.code, error.message)
