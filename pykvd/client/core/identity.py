"""Gives writes an identity, so that they can be repeated until they are answered (ADR 20)."""

from __future__ import annotations

import os
from collections import deque
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.steps import Send
from pykvd.client.transport import CallError, decode
from pykvd.common.methods import IDENTIFIED, WRITES_BEGIN
from pykvd.common.status import ANSWER_DROPPED, FINAL_REFUSALS, FORGOTTEN, Code
from pykvd.pb import writes_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.attempts import Attempts
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.methods import Method, Req, Resp
    from pykvd.client.core.steps import Plan

TICKET_S: Final = 10.0
"""Seconds that an endpoint's ticket, or its lack of the service, is relied on."""
RISING_S: Final = 0.5
"""The same for a cluster below level 4, which may be about to rise."""
IDLE_WRITERS: Final = 1024


class Ticket(NamedTuple):
    """`pb.Ticket`, and until when it is used; the epoch is 0 if the endpoint gives none."""

    epoch: int
    since: int
    until: float


class Writer:
    """The identity of a series of writes, each of which ends before the next begins."""

    def __init__(self) -> None:
        self.id = os.urandom(16)
        self.sequence = 0
        self.doubted = False


class Writers:
    """The idle writers of a client in one process, and its tickets by endpoint."""

    def __init__(self) -> None:
        self.tickets: dict[str, Ticket] = {}
        self.idle: deque[Writer] = deque(maxlen=IDLE_WRITERS)

    def take(self) -> Writer:
        """The writer that was used last, whose receipt the members are the likeliest to have."""
        try:
            return self.idle.pop()
        except IndexError:
            return Writer()


class Extension(NamedTuple):
    """What a write asks beyond etcd's API; without the service it raises Unimplemented."""

    fields: pb.WriteRequest
    """Further fields of its envelope."""
    writer: Writer | None = None
    """A writer that the caller has taken, to order a later write after this one."""


def write(
    engine: Engine,
    method: Method[Req, Resp],
    data: bytes,
    attempts: Attempts,
    extension: Extension | None,
    tell_doubt: Callable[[], None] | None,
) -> Plan[Resp | None]:
    """Repeat a write until it is answered; None if it has to be sent without an identity."""
    writers, given = engine.writers, extension and extension.writer
    writer = given or writers.take()
    # From the clock, so that copies of a process, as from a machine's snapshot, differ too.
    writer.sequence = max(writer.sequence + 1, int(engine.clock() * 1e9))
    # The ticket of the first attempt that may have been applied; all later ones must use it.
    pinned: Ticket | None = None
    try:
        while True:
            metadata = (yield from engine.metadata(attempts.deadline)) if engine.has_login else ()
            endpoint, demand = yield from attempts.begin()
            ticket = pinned or writers.tickets.get(endpoint)
            if ticket is None or (not pinned and ticket.until <= engine.clock()):
                ticket = yield from _fetch_ticket(engine, endpoint, attempts)
                if ticket is None:
                    continue
            if not ticket.epoch:
                attempts.without_identity(method, endpoint, demand)
                return None
            sent = _envelope(ticket, writer, data, extension)
            try:
                path = IDENTIFIED[method.path]
                reply = yield Send(endpoint, path, sent, attempts.until, metadata + demand)
                answer = decode(method.response, reply)
            except CallError as failure:
                if not pinned and _is_outdated(failure):
                    yield from _start_over(engine, writer, endpoint, attempts, failure)
                    continue
                if retry.may_be_applied(failure) and not attempts.lacked_leader(failure):
                    pinned, writer.doubted = ticket, True
                yield from attempts.failed(endpoint, _for_repeat(failure), metadata)
            except BaseException:
                pinned, writer.doubted = ticket, True
                raise
            else:
                attempts.answered(endpoint)
                return answer
    except BaseException as error:
        _give_up(error, tell_doubt, in_doubt=pinned is not None)
        raise
    finally:
        if not given:
            writers.idle.append(writer)


def _envelope(ticket: Ticket, writer: Writer, data: bytes, extension: Extension | None) -> bytes:
    # Joined messages are merged, so the fields that seldom change are serialized once.
    parts = _steady_fields(ticket, writer.id, writer.doubted)
    parts += pb.WriteRequest(sequence=writer.sequence, request=data).SerializeToString()
    return parts + extension.fields.SerializeToString() if extension else parts


@lru_cache(maxsize=IDLE_WRITERS)
def _steady_fields(ticket: Ticket, writer: bytes, doubted: bool) -> bytes:
    fields = pb.WriteRequest(epoch=ticket.epoch, since=ticket.since, writer=writer, doubted=doubted)
    return fields.SerializeToString()


def _fetch_ticket(engine: Engine, endpoint: str, attempts: Attempts) -> Plan[Ticket | None]:
    """Ask an endpoint for a ticket; None if another attempt has to be made."""
    try:
        given = decode(pb.Ticket, (yield Send(endpoint, WRITES_BEGIN, b"", attempts.until, ())))
        seconds = TICKET_S if given.epoch else RISING_S
    except CallError as failure:
        if retry.blames_member(failure) or not failure.sent:
            yield from attempts.failed(endpoint, _unsent(failure))
            return None
        # Not only Unimplemented: a gateway may forbid the methods that it does not know.
        given, seconds = pb.Ticket(), TICKET_S
    engine.pool.exists()
    ticket = Ticket(given.epoch, given.since, engine.clock() + seconds)
    engine.writers.tickets[endpoint] = ticket
    return ticket


def _is_outdated(failure: CallError) -> bool:
    return failure.code == Code.UNIMPLEMENTED or failure.message == FORGOTTEN


def _start_over(
    engine: Engine, writer: Writer, endpoint: str, attempts: Attempts, refusal: CallError
) -> Plan[None]:
    """Replace the ticket of a write that certainly was not applied."""
    if refusal.code == Code.UNIMPLEMENTED:
        engine.writers.tickets[endpoint] = Ticket(0, 0, engine.clock() + RISING_S)
        return
    writer.id, writer.doubted = os.urandom(16), False
    engine.writers.tickets.clear()
    yield from attempts.failed(endpoint, _unsent(refusal))


def _for_repeat(failure: CallError) -> CallError:
    """The failure as `Attempts` has to judge it; raises those that no repeat can mend."""
    if failure.message in (FORGOTTEN, ANSWER_DROPPED):
        raise errors.Unavailable(failure.message) from None
    # Another endpoint may have the service.
    return _unsent(failure) if failure.code == Code.UNIMPLEMENTED else failure


def _unsent(failure: CallError) -> CallError:
    if not failure.sent:
        return failure
    code = failure.code if failure.code == Code.DEADLINE_EXCEEDED else Code.UNAVAILABLE
    return CallError(code, failure.message, sent=False)


def _give_up(error: BaseException, tell: Callable[[], None] | None, *, in_doubt: bool) -> None:
    if isinstance(error, errors.EtcdError):
        in_doubt &= error.message not in FINAL_REFUSALS
        error.maybe_applied = in_doubt
        error.repeated &= in_doubt
    if in_doubt and tell is not None:
        tell()
