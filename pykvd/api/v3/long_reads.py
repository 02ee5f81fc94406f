"""Reads that span several loop iterations: long Ranges, transactions of them, RangeStream.

Each read sees one revision. The store keeps that revision until the read is done, even if a
compaction runs in between. Only a snapshot from the leader can take the revision away, and then the
read begins again.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress

from pykvd.api.v3.access import Access
from pykvd.api.v3.read_scheduler import ReadScheduler, ResponseBuilder, check_still_wanted
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.etcd.protowire import RANGE_STREAM_RESPONSE, delimited
from pykvd.net.transport import AsyncStream, Call
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.mvcc.errors import CompactedError
from pykvd.store.mvcc.operations import TxnOp
from pykvd.store.mvcc.ranges import Totals, has_filters
from pykvd.store.mvcc.reads import (
    check_revision,
    encode_totals,
    oldest_revision,
    read_in_steps,
)

#: Seconds for which a stream keeps its revision: a slow client must not stop compactions from
#: freeing space for ever.
STREAM_HOLD_S = 5.0


class LongReads:
    """Answers long reads in time slices, alternating between them."""

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        reads: LocalReads,
        timings: RequestTimings,
        access: Access,
    ) -> None:
        self._local = local
        self._applier = applier
        self._reads = reads
        self._timings = timings
        self._access = access
        self._permissions = applier.permissions
        self._store = applier.store
        self._turns = ReadScheduler(local.machine.stopwatch)

    async def range(self, call: Call, request: rpc.RangeRequest) -> None:
        """Answer a Range from local state, which must be recent enough."""
        await _repeat_if_overtaken(lambda: self._range(call, request))

    async def _range(self, call: Call, request: rpc.RangeRequest) -> None:
        caller = self._access.permit(call, "range", self._permissions.check_range, request)
        started = perf_counter()
        revision = self._pin(request)
        answer = ResponseBuilder(call)
        answer.add([self._applier.present_header()])
        with self._store.holding(revision):
            totals = await self._turns.run(
                self._timings.counted(call, request, self._store.steps(request, revision)),
                answer.add,
                lambda: check_still_wanted(self._access, call, caller),
            )
        answer.add([encode_totals(*totals)])
        seconds = perf_counter() - started
        self._timings.ranged(call, request, seconds, answer.reply())

    def _pin(self, request: rpc.RangeRequest) -> int:
        """The revision that a Range is answered at."""
        # Negative means the newest too, except in transactions.
        if request.revision <= 0:
            return self._store.revision
        check_revision(self._store, request.revision)
        return request.revision

    async def txn(self, call: Call, request: TxnOp) -> None:
        """Run a transaction that has only Ranges; comparisons and answers see one revision."""
        await _repeat_if_overtaken(lambda: self._txn(call, request))

    async def _txn(self, call: Call, request: TxnOp) -> None:
        caller = self._access.permit(call, "txn", self._permissions.check_txn, request)
        started = perf_counter()
        answer = ResponseBuilder(call)
        answer.add([self._applier.present_header()])
        with self._store.holding(oldest_revision(self._store, request)):
            await self._turns.run(
                self._timings.counted(call, request, read_in_steps(self._store, request)),
                answer.add,
                lambda: check_still_wanted(self._access, call, caller),
            )
        seconds = perf_counter() - started
        self._timings.transaction_read(call, request, seconds, answer.reply())

    async def stream(self, stream: AsyncStream, request: rpc.RangeRequest) -> None:
        """Answer a Range in several messages, which together equal the unary answer."""
        _check_streamable(request)
        if not request.serializable:
            await self._reads.read_barrier()
        await _repeat_if_overtaken(lambda: self._stream(stream, request))

    async def _stream(self, stream: AsyncStream, request: rpc.RangeRequest) -> None:
        caller = self._access.permit(stream, "range", self._permissions.check_range, request)
        revision = self._pin(request)
        header = self._applier.present_header()
        messages = _Messages(stream, self._local.config.max_request_bytes)
        loop = asyncio.get_running_loop()
        with self._store.holding(revision) as release:
            timer = loop.call_later(STREAM_HOLD_S, release)
            try:
                totals = await self._turns.run(
                    self._store.steps(request, revision),
                    messages.add,
                    lambda: self._access.recheck(caller),
                    messages.send,
                )
            except CompactedError:
                # A read that outlasts its hold could lose its revision at every attempt.
                if messages.begun or loop.time() >= timer.when():
                    raise Failure.COMPACTED.error() from None
                raise
            finally:
                timer.cancel()
        await messages.finish(header, totals)


async def _repeat_if_overtaken(read: Callable[[], Awaitable[None]]) -> None:
    """Run a read until no snapshot overtakes it; it refuses a named revision that is gone."""
    while True:
        with suppress(CompactedError):
            return await read()


class _Messages:
    """The messages of a RangeStream; the last records are sent together with the totals."""

    def __init__(self, stream: AsyncStream, size: int) -> None:
        self._stream = stream
        self._size = size
        self._waiting: list[list[bytes]] = []
        #: Whether the client may have a part of the answer.
        self.begun = False

    def add(self, kvs: list[bytes]) -> None:
        """Append the records that one step has read."""
        self._waiting += _split(kvs, self._size)

    async def send(self) -> None:
        """Send all but the last; waits while the client is slow."""
        ready, self._waiting = self._waiting[:-1], self._waiting[-1:]
        for kvs in ready:
            self.begun = True
            await self._stream.send(_message(kvs))

    async def finish(self, header: bytes, totals: Totals) -> None:
        """Send what is left, with the header and the totals."""
        await self.send()
        (last,) = self._waiting or [[]]
        await self._stream.send(_message([header, *last, encode_totals(*totals)]))


def _split(kvs: list[bytes], size: int) -> Iterator[list[bytes]]:
    """Cut records into lists of about `size` bytes, at least one record each."""
    start = total = 0
    for position, framed in enumerate(kvs):
        total += len(framed)
        if total > size and position > start:
            yield kvs[start:position]
            start, total = position, len(framed)
    if start < len(kvs):
        yield kvs[start:]


def _message(pieces: Iterable[bytes]) -> bytes:
    """A RangeStreamResponse around a RangeResponse."""
    return delimited(RANGE_STREAM_RESPONSE, b"".join(pieces))


def _check_streamable(request: rpc.RangeRequest) -> None:
    """Refuse what etcd refuses; a sort target without an order is sorted as by Range."""
    ascending = request.sort_order == rpc.RangeRequest.ASCEND
    by_key = request.sort_target == rpc.RangeRequest.KEY
    if request.sort_order != rpc.RangeRequest.NONE and not (ascending and by_key):
        raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
    if has_filters(request):
        raise RpcError(Code.UNIMPLEMENTED, "RangeStream does not support revision filters")
