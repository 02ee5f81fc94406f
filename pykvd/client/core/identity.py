"""Gives writes an identity, so that they can be retried until they get a response (ADR 20)."""

from __future__ import annotations

import math
from collections import deque
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.steps import Send
from pykvd.client.transport import CallError, decode
from pykvd.common import platforms
from pykvd.common.etcd.methods import WRITES_BEGIN
from pykvd.common.status import FORGOTTEN, Code
from pykvd.pb import writes_pb2 as pb

if TYPE_CHECKING:
    from pykvd.client.core.attempts import Attempts
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import Metadata

SLOW_TIME_S: Final = 0.1
"""A response that takes longer tells the server's time too roughly for the delay of a job."""
TICKET_S: Final = 10.0
"""Seconds until an endpoint is asked for a ticket again, also if it has none to give."""
RISING_S: Final = 0.5
"""Seconds that a cluster below level 4 is not asked again; short, as its level may soon rise."""
IDLE_WRITERS: Final = 1024
ONLY_ETCD: Final = "this endpoint has only etcd's writes"


class Ticket(NamedTuple):
    """A stamp from a server that dates writes, so that it can tell new ones from forgotten ones.

    It is replaced at the time `until`.

    The epoch is 0 if the endpoint gives no tickets.
    """

    epoch: int
    since: int
    until: float


_NO_TICKET: Final = Ticket(0, 0, -math.inf)


class WriteIdentity:
    """A writer's id and sequence number, by which servers apply a retried write only once."""

    def __init__(self) -> None:
        self.id = platforms.urandom(16)
        self.sequence = 0
        self.doubted = False
        """Whether one of this writer's writes has been in doubt, and so may still arrive."""


class WriteIdentities:
    """A process's unused writer ids, which make retries safe, and each endpoint's `Ticket`."""

    def __init__(self) -> None:
        self.tickets: dict[str, Ticket] = {}
        self.level = 0
        """The cluster's feature level, which a server sends with each `Ticket`; 0 if unknown."""
        self.clock_offset: float | None = None
        """Seconds to add to `Engine.clock()` to get a server's Unix time, from the last ticket."""
        self.is_clock_rough = False
        """Whether `clock_offset` rests on one slow response, so that another is needed."""
        self.idle: deque[WriteIdentity] = deque(maxlen=IDLE_WRITERS)

    def take(self) -> WriteIdentity:
        """Reuse the latest idle writer id, which members most likely remember, or make one."""
        try:
            return self.idle.pop()
        except IndexError:
            return WriteIdentity()


class Extension(NamedTuple):
    """What a write asks for beyond etcd's API, such as leases that are granted with it.

    If the endpoint lacks pykvd's service for that, the write raises Unimplemented.
    """

    fields: pb.WriteRequest
    """Further fields of the write's envelope."""
    writer: WriteIdentity | None = None
    """A writer that the caller has taken, to order a later write after this one."""


def write(engine: Engine, attempts: Attempts, extension: Extension | None) -> Plan[Any]:
    """Send a write under an id that makes retries safe, and retry until it gets a response.

    The write goes without the id if the endpoint does not support that.
    """
    writers = engine.writers
    given = extension and extension.writer
    writer = given or writers.take()
    # A server recognizes a retried write by its writer id and sequence number. Take the number from
    # the clock, so that two copies of a process, as after a VM snapshot, do not use the same
    # numbers.
    writer.sequence = max(writer.sequence + 1, int(engine.clock() * 1e9))
    ticket = _NO_TICKET

    def attempt(endpoint: str, metadata: Metadata) -> Plan[Any]:
        nonlocal ticket
        # A ticket is a stamp from the server that dates a write, and the server recognizes a retry
        # only if it carries the same ticket. So take a new ticket only while no earlier attempt can
        # have been applied.
        if attempts.identified and not attempts.in_doubt:
            ticket = writers.tickets.get(endpoint, _NO_TICKET)
            if ticket.until <= engine.clock():
                ticket = yield from fetch_ticket(engine, endpoint, attempts.until)
        if ticket.epoch:
            if attempts.in_doubt:
                writer.doubted = True
            envelope = _envelope(ticket, writer, attempts.data, extension)
            try:
                return (yield from attempts.send(endpoint, metadata, envelope))
            except CallError as failure:
                if failure.code != Code.UNIMPLEMENTED or attempts.in_doubt:
                    raise _for_retry(failure, writers, writer, attempts) from None
            ticket = writers.tickets[endpoint] = Ticket(0, 0, engine.clock() + RISING_S)
        if extension is not None:
            raise errors.Unimplemented(ONLY_ETCD)
        attempts.drop_identity()
        return (yield from attempts.send(endpoint, metadata))

    try:
        return (yield from attempts.run(attempt))
    finally:
        if attempts.identified and attempts.in_doubt:
            writer.doubted = True
        if not given:
            writers.idle.append(writer)


def _envelope(
    ticket: Ticket, writer: WriteIdentity, data: bytes, extension: Extension | None
) -> bytes:
    # Protobuf merges concatenated messages, so the fields that seldom change can be cached.
    parts = _steady_fields(ticket, writer.id, writer.doubted)
    parts += pb.WriteRequest(sequence=writer.sequence, request=data).SerializeToString()
    return parts + extension.fields.SerializeToString() if extension else parts


@lru_cache(maxsize=IDLE_WRITERS)
def _steady_fields(ticket: Ticket, writer: bytes, doubted: bool) -> bytes:
    fields = pb.WriteRequest(epoch=ticket.epoch, since=ticket.since, writer=writer, doubted=doubted)
    return fields.SerializeToString()


def fetch_ticket(engine: Engine, endpoint: str, deadline: float) -> Plan[Ticket]:
    """Ask an endpoint for a ticket for retry-safe writes; raises CallError to try again."""
    sent = engine.clock()
    try:
        given = decode(pb.Ticket, (yield Send(endpoint, WRITES_BEGIN, b"", deadline, ())))
        seconds = TICKET_S if given.epoch else RISING_S
    except CallError as failure:
        if retry.blames_member(failure) or not failure.sent:
            raise _unsent(failure) from None
        # Treat any refusal, not only Unimplemented, as "this endpoint does not support pykvd's
        # retry-safe writes": a gateway may forbid the methods that it does not know.
        given = pb.Ticket()
        seconds = TICKET_S
    engine.pool.exists()
    ticket = Ticket(given.epoch, given.since, engine.clock() + seconds)
    engine.writers.tickets[endpoint] = ticket
    engine.writers.level = given.level
    _note_time(engine.writers, given.time_ns / 1e9, sent, engine.clock())
    return ticket


def _note_time(writers: WriteIdentities, time: float, sent: float, received: float) -> None:
    """Learn a server's clock from a `time` that it has read between `sent` and `received`."""
    earliest = time - received
    known = earliest if writers.clock_offset is None else writers.clock_offset
    # A slow response allows a wide range of offsets, so keep the known one if it lies within.
    writers.clock_offset = min(max(known, earliest), time - sent) if time else None
    is_slow = bool(time) and received - sent > SLOW_TIME_S and known <= earliest
    writers.is_clock_rough = is_slow and not writers.is_clock_rough


def _for_retry(
    failure: CallError, writers: WriteIdentities, writer: WriteIdentity, attempts: Attempts
) -> CallError:
    """Return a failed write's error, marked as "not sent" if starting over is safe."""
    if failure.message == FORGOTTEN and not attempts.in_doubt:
        # The cluster has dropped the records by which it recognizes this writer's retries. No
        # attempt of this write can have been applied, so it is safe to start over with a new writer
        # id, and with new tickets (the servers' stamps that date a write).
        writer.id = platforms.urandom(16)
        writer.doubted = False
        writers.tickets.clear()
        return _unsent(failure)
    # If this endpoint lacks pykvd's service for retry-safe writes, mark the write as not sent, so
    # that another endpoint is tried.
    return _unsent(failure) if failure.code == Code.UNIMPLEMENTED else failure


def _unsent(failure: CallError) -> CallError:
    if not failure.sent:
        return failure
    code = failure.code if failure.code == Code.DEADLINE_EXCEEDED else Code.UNAVAILABLE
    return CallError(code, failure.message, sent=False)
