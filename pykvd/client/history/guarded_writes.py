"""Writes keys only if nobody has changed them since they were read: import, restore, revert."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.failures import kind_of
from pykvd.client.history.differences import Difference
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.methods import Method, Req, Resp
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

#: The most keys and bytes to write in one transaction; by default, servers allow 128 operations and
#: 1.5 MiB.
KEYS_AT_ONCE = 128
BYTES_AT_ONCE = 1 << 20
#: Bytes of a request in addition to the key (sent twice) and the value.
OVERHEAD_BYTES = 64


class GuardedWrites:
    """Applies differences to keys that nobody has changed meanwhile, and keeps their leases.

    `written` counts the written keys. `on_skip` gets each key that has changed, or that is too
    large; for the latter it also gets the refusal. Without `splits_conflicts` a changed key skips
    its whole batch, and `on_skip` gets the first key.
    """

    def __init__(
        self,
        engine: Engine,
        timeout: Duration | None,
        on_skip: Callable[[Difference, errors.EtcdError | None], None],
        *,
        splits_conflicts: bool = True,
    ) -> None:
        self._engine = engine
        self._timeout = timeout
        self._on_skip = on_skip
        self._splits_conflicts = splits_conflicts
        self.keys_at_once = KEYS_AT_ONCE
        self.pending: deque[list[Difference]] = deque()
        """The batches for `write_next`."""
        self.written = 0

    def batches(self, differences: Iterable[Difference]) -> Iterator[list[Difference]]:
        """Group differences into batches that fit a transaction; a large value goes alone."""
        batch: list[Difference] = []
        total = 0
        for each in differences:
            size = request_bytes(each.key, each.after.value if each.after else b"")
            if batch and (len(batch) >= self.keys_at_once or total + size > BYTES_AT_ONCE):
                yield batch
                batch = []
                total = 0
            batch.append(each)
            total += size
        if batch:
            yield batch

    def write_next(self) -> Plan[list[Difference]]:
        """Try to write the first pending batch, and return the differences that were written.

        If the batch is refused, its two halves become pending instead.
        """
        batch = self.pending.popleft()
        try:
            if (yield from self._commit(batch)):
                self.written += len(batch)
                return batch
        except errors.EtcdError as error:
            if not _is_too_large(error):
                raise
            self._split_or_skip(batch, error)
        else:
            self._split_or_skip(batch, None)
        return []

    def _split_or_skip(self, batch: list[Difference], refusal: errors.EtcdError | None) -> None:
        if (half := len(batch) // 2) and (refusal or self._splits_conflicts):
            self.pending.extendleft([batch[half:], batch[:half]])
        else:
            self._on_skip(batch[0], refusal)

    def _commit(self, batch: list[Difference]) -> Plan[bool]:
        request = rpc.TxnRequest()
        add_guard = request.compare.add
        add_write = request.success.add
        target = rpc.Compare.MOD
        for each in batch:
            key = each.key
            guard = add_guard()
            guard.key = key
            guard.target = target
            guard.mod_revision = each.before.mod_revision if each.before else 0
            if each.after is None:
                add_write().request_delete_range.key = key
            else:
                put = add_write().request_put
                put.key = key
                put.value = each.after.value
                put.lease = each.before.lease if each.before else 0
        try:
            response = yield from self._call(methods.TXN, request)
        except errors.EtcdError as error:
            if len(batch) > 1 or batch[0].after is None or not _is_too_large(error):
                raise
            return (yield from self._put(put, guard.mod_revision))
        if len(response.responses) != (len(batch) if response.succeeded else 0):
            raise errors.EtcdError("the answer does not belong to the request", code=Code.INTERNAL)
        return response.succeeded

    def _put(self, put: rpc.PutRequest, revision: int) -> Plan[bool]:
        """Put a value that is too large for a conditional Txn, if its key is still at `revision`.

        A plain Put cannot compare the key's mod revision, so reads before and after it do that. If
        another client changed the key between the first read and the Put, that client's change is
        restored, and the result is False.
        """
        if _modified((yield from self._read(put.key))) != revision:
            return False
        written = (yield from self._call(methods.PUT, put)).header.revision
        replaced = yield from self._read(put.key, written - 1)
        if _modified(replaced) == revision:
            return True
        lease = replaced.lease if replaced else 0
        own = KeyValue(key=put.key, mod_revision=written, lease=lease)
        yield from self._commit([Difference(own, replaced)])
        return False

    def _read(self, key: bytes, revision: int = 0) -> Plan[KeyValue | None]:
        request = rpc.RangeRequest(key=key, revision=revision)
        found = (yield from self._call(methods.RANGE, request)).kvs
        return found[0] if found else None

    def _call(self, method: Method[Req, Resp], request: Req) -> Plan[Resp]:
        """Make a call; a request above the client's limit fails like one above the server's."""
        try:
            return self._engine.call(method, request, self._timeout)
        except ValueError:
            sizes = f"{request.ByteSize()} vs. {self._engine.max_request_bytes}"
            text = f"trying to send message larger than max ({sizes})"
            raise errors.ResourceExhausted(text) from None


def request_bytes(key: bytes, value: bytes) -> int:
    """Return the most bytes that a guarded write of this pair adds to a request."""
    return 2 * len(key) + len(value) + OVERHEAD_BYTES


def _modified(pair: KeyValue | None) -> int:
    return pair.mod_revision if pair else 0


def _is_too_large(error: errors.EtcdError) -> bool:
    return issubclass(kind_of(error), errors.TooManyOps | errors.RequestTooLarge)
