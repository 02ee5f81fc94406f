"""The KV service."""

from collections.abc import Iterable
from time import perf_counter
from typing import Final

from pykvd.api.access import Access
from pykvd.api.decode import decode
from pykvd.api.long_reads import LongReads
from pykvd.api.quota import Quota
from pykvd.api.tasks import CallTasks
from pykvd.apply.commands import Command
from pykvd.apply.guarded import MAX_CHECKS, GuardedWrite, recognise
from pykvd.apply.single_key import PlainPut, encode_found, key_in, plain_put
from pykvd.apply.txn import check_revision, encode_range
from pykvd.apply.validate import (
    check_put,
    check_range,
    check_txn,
    compares_store_revision,
    is_read_only,
    is_serializable,
    puts_of,
)
from pykvd.errors import Failure, RpcError
from pykvd.levels import Level
from pykvd.node.node import Node
from pykvd.pb import rpc_pb2 as rpc
from pykvd.transport import AsyncStream, Call, StreamHandler, UnaryHandler, async_stream

#: Looking up a member of an enumeration is slow in Python 3.11.
_PUT: Final = Command.PUT
_TXN: Final = Command.TXN
_V0_3: Final = Level.V0_3
#: RangeRequest.serializable = true, behind the key.
_SERIALIZABLE: Final = b"\x38\x01"
#: etcd's bookkeeping cost of a key-value pair against the quota, in bytes.
PUT_OVERHEAD: Final = 256
#: An upper bound for the cost of a transaction's puts, as a multiple of its size; each takes 7
#: bytes.
COST_FACTOR: Final = 1 + PUT_OVERHEAD // 7 + 1


class KVService:
    """Range, Put, DeleteRange, Txn, Compact, RangeStream."""

    def __init__(self, node: Node, quota: Quota, access: Access, *, max_txn_ops: int) -> None:
        self._node = node
        self._admission = node.admission
        self._proposals = node.parts.proposals
        self._auth = node.auth
        self._permissions = node.applier.permissions
        self._quota = quota
        self._access = access
        self._store = node.store
        self._header = node.header
        self._max_txn_ops = max_txn_ops
        # A guarded write never has more operations than this, so they need not be counted.
        self._recognise = recognise if max_txn_ops >= MAX_CHECKS else _recognise_none
        self._tasks = CallTasks()
        self._long_reads = LongReads(node, access)

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {
            "/etcdserverpb.KV/Range": self.range,
            "/etcdserverpb.KV/Put": self.put,
            "/etcdserverpb.KV/DeleteRange": self.delete_range,
            "/etcdserverpb.KV/Txn": self.txn,
            "/etcdserverpb.KV/Compact": self.compact,
        }

    def streams(self) -> dict[str, StreamHandler]:
        """The service's streaming methods by path."""
        return {"/etcdserverpb.KV/RangeStream": async_stream(self.range_stream)}

    def range(self, call: Call, payload: bytes) -> bytes | None:
        """Answer a Range from the store."""
        if self._node.can_read and not self._auth.enabled:
            # A serializable read may be answered in the same way.
            key = key_in(payload.removesuffix(_SERIALIZABLE))
            if key is not None:
                return self._read_key(key, payload)
        request = decode(rpc.RangeRequest, payload)
        check_range(request)
        local = request.serializable or self._node.can_read
        if request.range_end and self._long_reads.is_long_range(request):
            self._tasks.run(call, self._long_reads.range(call, request, local=local))
            return None
        if not local:
            arrived = perf_counter()
            self._node.read_later(call, lambda: self._read(call, request, arrived))
            return None
        return self._read(call, request)

    def _read_key(self, key: bytes, payload: bytes) -> bytes:
        """Do what `_read` does for one key, in a third of the time."""
        started = perf_counter()
        store = self._store
        store.ranges += 1
        response = self._header(store.revision) + encode_found(store.get(key))
        self._node.meter.ranged(payload, perf_counter() - started, len(response))
        return response

    def _read(self, call: Call, request: rpc.RangeRequest, arrived: float = 0.0) -> bytes:
        if self._auth.enabled:
            self._access.permit(call, "range", self._permissions.check_range, request)
        started = perf_counter()
        if request.revision > 0:
            check_revision(self._store, request.revision)
        result = self._store.range(request, request.revision)
        response = encode_range(self._header(self._store.revision), result)
        waited = started - arrived if arrived else 0.0
        self._node.meter.ranged(request, perf_counter() - started, len(response), waited)
        return response

    def put(self, call: Call, payload: bytes) -> None:
        """Propose a Put."""
        request = plain_put(payload) or decode(rpc.PutRequest, payload)
        self._quota.check(PUT_OVERHEAD + len(request.key) + len(request.value))
        if not isinstance(request, PlainPut):
            check_put(request)
        caller = self._access.permit(call, "put") if self._auth.enabled else None
        self._admission.check_size(payload, caller)
        self._proposals.propose(_PUT, payload, request, call, caller=caller)

    def delete_range(self, call: Call, payload: bytes) -> None:
        """Propose a DeleteRange."""
        request = decode(rpc.DeleteRangeRequest, payload)
        if not request.key:
            raise Failure.EMPTY_KEY.error()
        caller = self._access.permit(call, "delete_range")
        self._admission.check_size(payload, caller)
        self._proposals.propose(Command.DELETE_RANGE, payload, request, call, caller=caller)

    def txn(self, call: Call, payload: bytes) -> bytes | None:
        """Run a read-only transaction here, and propose any other."""
        request = self._recognise(payload) or decode(rpc.TxnRequest, payload)
        if self._auth.enabled:
            caller = self._access.permit(call, "txn")
            try:
                self._permissions.check_txn(caller, request)
            except RpcError:
                # This member may not have applied the change that gives the caller the permission.
                self._tasks.run(call, self._judge_again(call, request, payload))
                return None
        return self._run_txn(call, request, payload)

    async def _judge_again(
        self, call: Call, request: rpc.TxnRequest | GuardedWrite, payload: bytes
    ) -> None:
        await self._node.read_barrier()
        self._access.permit(call, "txn", self._permissions.check_txn, request)
        reply = self._run_txn(call, request, payload)
        if reply is not None:
            call.reply(reply)

    def _run_txn(
        self, call: Call, request: rpc.TxnRequest | GuardedWrite, payload: bytes
    ) -> bytes | None:
        if isinstance(request, GuardedWrite):
            if request.value is not None:
                self._quota.check(PUT_OVERHEAD + len(request.key) + len(request.value))
        else:
            if not self._quota.has_room(len(payload) * COST_FACTOR):
                self._quota.check(max(_put_cost(request.success), _put_cost(request.failure)))
            check_txn(request, self._max_txn_ops)
            if is_read_only(request):
                return self._run_reads(call, request)
            if self._node.level < _V0_3 and compares_store_revision(request):
                self._node.require_level(_V0_3)
        caller = self._access.permit(call, "txn") if self._auth.enabled else None
        self._admission.check_size(payload, caller)
        self._proposals.propose(_TXN, payload, request, call, caller=caller)
        return None

    def _run_reads(self, call: Call, request: rpc.TxnRequest) -> bytes | None:
        local = is_serializable(request) or self._node.can_read
        if self._long_reads.is_long_txn(request):
            self._tasks.run(call, self._long_reads.txn(call, request, local=local))
            return None
        if local:
            return self._read_txn(call, request)
        arrived = perf_counter()
        self._node.read_later(call, lambda: self._read_txn(call, request, arrived))
        return None

    def _read_txn(self, call: Call, request: rpc.TxnRequest, arrived: float = 0.0) -> bytes:
        self._access.permit(call, "txn", self._permissions.check_txn, request)
        started = perf_counter()
        response = self._node.applier.read_txn(request)
        waited = started - arrived if arrived else 0.0
        self._node.meter.transaction_read(request, perf_counter() - started, len(response), waited)
        return response

    def compact(self, call: Call, payload: bytes) -> None:
        """Propose a compaction; a physical one is answered when the records are gone."""
        request = decode(rpc.CompactionRequest, payload)
        caller = self._access.require_admin(call, "compact")
        self._admission.check_size(payload, caller)
        responder = _PhysicalCompaction(self._node, call, self._tasks) if request.physical else call
        self._proposals.propose(Command.COMPACT, payload, request, responder, caller=caller)

    async def range_stream(self, stream: AsyncStream) -> None:
        """Answer a Range in several messages."""
        request = decode(rpc.RangeRequest, await stream.recv() or b"")
        check_range(request)
        await self._long_reads.stream(stream, request)


def _recognise_none(_payload: bytes) -> None:
    return None


def _put_cost(ops: Iterable[rpc.RequestOp]) -> int:
    return sum(PUT_OVERHEAD + len(put.key) + len(put.value) for put in puts_of(ops))


class _PhysicalCompaction:
    """Answers a compaction once its records are removed."""

    def __init__(self, node: Node, call: Call, tasks: CallTasks) -> None:
        self._node = node
        self._call = call
        self._tasks = tasks

    @property
    def done(self) -> bool:
        """As `Call.done`."""
        return self._call.done

    def reply(self, message: bytes) -> None:
        """The compaction is applied: wait until its records are removed."""
        self._tasks.run(self._call, self._reply_when_swept(message))

    async def _reply_when_swept(self, message: bytes) -> None:
        await self._node.sweeper.swept()
        self._call.reply(message)

    def fail(self, code: int, message: str) -> None:
        """Fail the call."""
        self._call.fail(code, message)
