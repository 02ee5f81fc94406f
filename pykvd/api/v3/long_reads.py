"""Reads that span several loop iterations: long Ranges, transactions of them, RangeStream.

Each read sees one revision, which it pins (`RevisionPin`) against compactions and snapshots from
the leader. Only while a read waits for memory does it give the revision up to them, and then it
starts over.

A large Range is measured first, because gRPC sends a message's length before the message, and is
then written as its client reads it (`paced_answers`). Other large responses are built whole, once
their memory is reserved.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial

from pykvd.api.v3.access import Access, Asking, CallerLogin
from pykvd.api.v3.answer_memory import POLL_S, UNRESERVED_ANSWER_BYTES, Reservation
from pykvd.api.v3.calls import HIGH_WATER
from pykvd.api.v3.paced_answers import PacedAnswers
from pykvd.api.v3.read_scheduler import SLICE_BYTES, ResponseBuilder, check_still_wanted
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.protowire import RANGE_STREAM_RESPONSE, delimited
from pykvd.net.transport import AsyncStream, Call
from pykvd.net.transport.service import in_parts
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.mvcc.errors import CompactedError
from pykvd.store.mvcc.operations import TxnOp
from pykvd.store.mvcc.ranges import STEP_BYTES, Steps, has_filters
from pykvd.store.mvcc.reads import (
    Pieces,
    check_revision,
    encode_totals,
    is_large_sort,
    measure_range,
    measure_ranges,
    oldest_revision,
    range_in_steps,
    ranges_of,
    read_in_steps,
)
from pykvd.store.mvcc.slow_readers import RevisionPin
from pykvd.store.mvcc.store import SMALL_STEPS

#: A large Range response is sent while the keys are still being read. At most this many bytes of
#: it, plus one key-value pair, wait in memory for the client.
WINDOW_BYTES = SLICE_BYTES + STEP_BYTES


class LongReads:
    """Serves long reads in time slices, alternating between them."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        reads: LocalReads,
        timings: RequestTimings,
        access: Access,
        answers: PacedAnswers,
    ) -> None:
        self._local = local
        self._applier = applier
        self._reads = reads
        self._timings = timings
        self._access = access
        self._answers = answers
        self.memory = answers.memory
        self._permissions = applier.permissions
        self._store = applier.store
        self._scheduler = answers.scheduler

    async def range(self, call: Call, request: rpc.RangeRequest) -> None:
        """Serve a large Range from this member's store; the caller ensures it is up to date."""
        await self._run(call.peer, partial(self._range, call, request))

    async def _run(self, peer: str, read: Callable[[Reservation], Awaitable[None]]) -> None:
        """Run a long read, and restart it if it must give up its revision before it responds.

        A compaction or a snapshot can require that.

        If the request names a revision that is gone by then, the read itself refuses it.
        """
        with self.memory.reservation(peer) as reservation:
            while True:
                await self._store.slow_readers.settled()
                with suppress(_OvertakenError):
                    return await read(reservation)
                self.memory.count(reservation, ahead=-reservation.ahead)

    async def _reserve(self, reservation: Reservation, size: int, pin: RevisionPin) -> None:
        """Reserve memory for a read; raise _OvertakenError if it lost its revision meanwhile.

        Waiting for memory is waiting for other clients, which maintenance must not do. So a
        compaction or snapshot may release the revision pin during the wait.
        """
        if not self.memory.try_reserve(reservation, size):
            pin.when_wanted(pin.release)
            await self.memory.reserve(reservation, size)
            if pin.is_wanted:
                raise _OvertakenError
            pin.when_wanted(_ignore)

    async def _range(self, call: Call, request: rpc.RangeRequest, reservation: Reservation) -> None:
        caller = self._access.permit(call, "range", self._permissions.check_range, request)
        check = partial(check_still_wanted, self._access, call, caller)
        # Few clients retry a partial response, so once sending has begun only a revoked permission
        # may cut it short.
        recheck = partial(self._check_still_readable, call, self._access.login(call), request)
        started = perf_counter()
        store = self._store
        revision = self._revision_of(request)
        counted = partial(self._timings.counted, call, request)
        steps = counted(range_in_steps(store, request, revision))
        response = ResponseBuilder(call)
        response.add([self._applier.present_header()])
        header = response.size
        sorts = is_large_sort(store, request)
        with store.slow_readers.pin(revision) as pin:
            first = self._read_ahead(steps, reservation)
            if sorts or not await self._scheduler.run(first, response.add, check):
                measuring = counted(measure_range(store, request, revision))
                total, largest = await self._scheduler.run(measuring, _ignore, check)
                size = header + total
                is_paced = (
                    not sorts and size > UNRESERVED_ANSWER_BYTES and in_parts(call) is not None
                )
                needed = min(size, WINDOW_BYTES + largest) if is_paced else size
                await self._reserve(reservation, needed, pin)
                check()
                if is_paced:
                    response.begin(size)
                    # The connection's buffers count the data that was read ahead only in the next
                    # loop iteration. Until then it must count here, or every Range that arrived
                    # with this one would read as much ahead again.
                    await asyncio.sleep(0)
                    self.memory.count(reservation, ahead=-reservation.ahead)
                    await self._answers.send(steps, response, pin, reservation, recheck)
                else:
                    self.memory.count(reservation, ahead=-reservation.ahead)
                    await self._scheduler.run(steps, response.add, check)
        self._timings.ranged(call, request, perf_counter() - started, response.reply())
        # Keep the memory reservation until the connection's buffers have counted the response.
        await asyncio.sleep(0)

    def _read_ahead(self, steps: Pieces[None], reservation: Reservation) -> Pieces[bool]:
        """Read the start of a Range without a memory reservation, while memory is plentiful.

        Yields the encoded data, and returns whether the whole Range was read.
        """
        while self.memory.may_read_ahead():
            if (pieces := next(steps, None)) is None:
                return True
            self.memory.count(reservation, ahead=sum(map(len, pieces)))
            yield pieces
        return False

    def _check_still_readable(
        self, call: Asking, login: CallerLogin | None, request: rpc.RangeRequest
    ) -> None:
        if self._applier.auth.enabled:
            grants = self._access.present_grants(call, login)
            if not grants.read.covers(request.key, request.range_end):
                raise Failure.PERMISSION_DENIED.error()

    def _revision_of(self, request: rpc.RangeRequest) -> int:
        """Return the revision at which a Range reads; raise RpcError if it is not available."""
        # A negative revision means the newest, like 0 (but not inside transactions).
        if request.revision <= 0:
            return self._store.revision
        check_revision(self._store, request.revision)
        return request.revision

    async def txn(self, call: Call, request: TxnOp) -> None:
        """Run a transaction that has only Ranges; its comparisons and reads see one revision."""
        await self._run(call.peer, partial(self._txn, call, request))

    async def _txn(self, call: Call, request: TxnOp, reservation: Reservation) -> None:
        caller = self._access.permit(call, "txn", self._permissions.check_txn, request)
        started = perf_counter()
        check = partial(check_still_wanted, self._access, call, caller)
        counted = partial(self._timings.counted, call, request)
        store = self._store
        steps = counted(read_in_steps(store, request))
        revision = store.revision
        response = ResponseBuilder(call)
        response.add([self._applier.present_header()])
        ranges = [op.message for op in ranges_of(request.success + request.failure)]
        with store.slow_readers.pin(oldest_revision(store, request)) as pin:
            measuring = counted(measure_ranges(store, ranges, revision))
            size = await self._scheduler.run(measuring, _ignore, check)
            await self._reserve(reservation, size, pin)
            check()
            await self._scheduler.run(steps, response.add, check)
        self._timings.transaction_read(call, request, perf_counter() - started, response.reply())
        # Keep the memory reservation until the connection's buffers have counted the response.
        await asyncio.sleep(0)

    def are_small(self, ranges: list[rpc.RangeRequest]) -> bool:
        """Whether a quick measurement shows that these ranges are too small to reserve memory.

        A write whose response contains them then need not wait.
        """
        steps = measure_ranges(self._store, ranges, self._store.revision)
        try:
            for _ in range(SMALL_STEPS):
                next(steps)
        except StopIteration as end:
            return bool(end.value <= UNRESERVED_ANSWER_BYTES)
        return False

    async def write(
        self, call: Call, ranges: list[rpc.RangeRequest], propose: Callable[[], None]
    ) -> None:
        """Propose a write after reserving memory for the key ranges that its response returns."""
        size = 0
        store = self._store
        with store.pinning(store.revision), suppress(CompactedError):
            size = await self._scheduler.run(
                measure_ranges(store, ranges, store.revision), _ignore, _ignore
            )
        with self.memory.reservation(call.peer) as reservation:
            # Reserve twice the size, because joining the response's pieces copies them.
            await self.memory.reserve(reservation, 2 * size)
            propose()
            # Keep the reservation until the call ends. Poll for that, because calls offer no event
            # to wait on.
            while not call.done:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)

    async def stream(self, stream: AsyncStream, request: rpc.RangeRequest) -> None:
        """Send a Range as several messages, which together equal the unary response."""
        _check_streamable(request)
        if not request.serializable:
            await self._reads.read_barrier()
        await self._run(stream.peer, partial(self._stream, stream, request))

    def _check_stream(
        self, stream: AsyncStream, login: CallerLogin | None, request: rpc.RangeRequest
    ) -> None:
        try:
            self._check_still_readable(stream, login, request)
        # etcd ends a stream with this error, whichever part of auth has changed.
        except RpcError:
            raise Failure.AUTH_OLD_REVISION.error() from None

    async def _stream(
        self, stream: AsyncStream, request: rpc.RangeRequest, reservation: Reservation
    ) -> None:
        caller = self._access.permit(stream, "range", self._permissions.check_range, request)
        recheck = partial(self._check_stream, stream, self._access.login(stream), request)
        revision = self._revision_of(request)
        header = self._applier.present_header()
        # A RangeStream does not measure its key-value pairs in advance, so reserve memory as if one
        # were as large as the request size limit allows.
        largest = self._local.config.max_request_bytes
        with self._store.slow_readers.pin(revision) as pin:
            await self._reserve(reservation, HIGH_WATER + largest, pin)
            self._access.recheck(caller)
            messages = _messages(self._store.steps(request, revision), header, largest)
            await self._answers.send(messages, _StreamOutlet(stream), pin, reservation, recheck)


class _OvertakenError(Exception):
    """A long read must start over: it lost its revision before its response began."""


def _ignore(*_: object) -> None:
    """Accept any arguments and do nothing; stands in for an unneeded callback."""


class _StreamOutlet:
    """Writes a RangeStream response to its gRPC stream, one message per batch of encoded data."""

    def __init__(self, stream: AsyncStream) -> None:
        self._stream = stream
        self.drained = stream.drained
        self.size = 0

    @property
    def buffered(self) -> int:
        """The number of written bytes that the client has not read yet."""
        return self._stream.buffered

    @property
    def is_full(self) -> bool:
        """Whether further messages should wait for the client to read."""
        return self._stream.congested

    def add(self, pieces: list[bytes]) -> bool:
        """Send the pieces as one message; return whether further messages should wait."""
        if message := b"".join(pieces):
            self.size += len(message)
            self._stream.send_nowait(message)
        return self.is_full


def _messages(steps: Steps, header: bytes, size: int) -> Pieces[None]:
    """Yield the messages of a RangeStream, at most one per step.

    The last records are held back, to be sent in one message with the totals.
    """
    last: list[bytes] = []
    while True:
        try:
            records = next(steps)
        except StopIteration as end:
            yield [_message([header, *last, encode_totals(*end.value)])]
            return
        if not records:
            yield []
        for some in _split(records, size):
            yield [_message(last)] if last else []
            last = some


def _split(kvs: list[bytes], size: int) -> Iterator[list[bytes]]:
    """Cut records into lists of about `size` bytes, at least one record each."""
    start = total = 0
    for position, framed in enumerate(kvs):
        total += len(framed)
        if total > size and position > start:
            yield kvs[start:position]
            start = position
            total = len(framed)
    if start < len(kvs):
        yield kvs[start:]


def _message(pieces: Iterable[bytes]) -> bytes:
    """Wrap the pieces of an encoded RangeResponse in a RangeStreamResponse."""
    return delimited(RANGE_STREAM_RESPONSE, b"".join(pieces))


def _check_streamable(request: rpc.RangeRequest) -> None:
    """Refuse the sort orders and filters that etcd does not support in a RangeStream.

    A sort target without an order is accepted, and sorted as by Range.
    """
    ascending = request.sort_order == rpc.RangeRequest.ASCEND
    by_key = request.sort_target == rpc.RangeRequest.KEY
    if request.sort_order != rpc.RangeRequest.NONE and not (ascending and by_key):
        raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if has_filters(request):
        raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")
