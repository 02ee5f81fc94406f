"""Writes keys only if nobody has changed them since they were read: for import and restore."""

from collections.abc import Callable, Iterable, Iterator

from pykvctl.connection.client import Client
from pykvctl.errors import CommandError, RequestError
from pykvctl.output.differences import Difference
from pykvd.client.errors import (
    NoSpace,
    PermissionDenied,
    RequestTooLarge,
    TooManyOps,
    UserEmpty,
)
from pykvd.common.etcd.methods import PUT, RANGE, TXN
from pykvd.pb import rpc_pb2 as rpc

#: Keys and bytes in one transaction; servers allow 128 operations and 1.5 MiB by default.
KEYS_AT_ONCE = 128
BYTES_AT_ONCE = 1 << 20
#: Bytes of a request in addition to the key (sent twice) and the value.
OVERHEAD_BYTES = 64


class GuardedWriter:
    """Changes keys from `before` to `after`, and keeps their leases; `written` counts them."""

    def __init__(
        self,
        client: Client,
        timeout_s: float | None,
        on_skip: Callable[[Difference, RequestError | None], None] | None = None,
    ) -> None:
        """`on_skip` gets each key that has changed or is too large; without it those raise."""
        self._client = client
        self._timeout_s = timeout_s
        self._on_skip = on_skip
        self.keys_at_once = KEYS_AT_ONCE
        self.written = 0

    def write(self, differences: Iterable[Difference]) -> Iterator[Difference]:
        """Write the differences, and yield each once it is written."""
        for batch in self.batches(differences):
            yield from self._write(batch)

    def batches(self, differences: Iterable[Difference]) -> Iterator[list[Difference]]:
        """Groups that fit into a transaction; a large value is alone."""
        batch: list[Difference] = []
        total = 0
        for each in differences:
            size = request_bytes(each.key, each.after.value if each.after else b"")
            if batch and (len(batch) >= self.keys_at_once or total + size > BYTES_AT_ONCE):
                yield batch
                batch, total = [], 0
            batch.append(each)
            total += size
        if batch:
            yield batch

    def _write(self, batch: list[Difference]) -> Iterator[Difference]:
        refusal = None
        try:
            succeeded = self._commit(batch)
        except RequestError as error:
            if not is_too_large(error):
                raise
            succeeded, refusal = False, error
        if succeeded:
            self.written += len(batch)
            yield from batch
        elif len(batch) > 1 and (refusal or self._on_skip):
            yield from self._write(batch[: len(batch) // 2])
            yield from self._write(batch[len(batch) // 2 :])
        elif self._on_skip:
            self._on_skip(batch[0], refusal)
        else:
            raise refusal or CommandError("a key was changed by another client during the import")

    def _commit(self, batch: list[Difference]) -> bool:
        request = rpc.TxnRequest()
        add_guard, add_write = request.compare.add, request.success.add
        target = rpc.Compare.MOD
        for each in batch:
            key, guard = each.key, add_guard()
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
            return self._client.unary(TXN, request, self._timeout_s, may_refuse=True).succeeded
        except RequestError as error:
            if len(batch) > 1 or batch[0].after is None or not is_too_large(error):
                raise
        return self._put(request.success[0].request_put, request.compare[0].mod_revision)

    def _put(self, put: rpc.PutRequest, revision: int) -> bool:
        """Write a value that leaves no room for a guard, if its key is unchanged just before."""
        read = rpc.RangeRequest(key=put.key, keys_only=True)
        found = self._client.unary(RANGE, read, self._timeout_s, may_refuse=True).kvs
        if (found[0].mod_revision if found else 0) != revision:
            return False
        self._client.unary(PUT, put, self._timeout_s, may_refuse=True)
        return True


def request_bytes(key: bytes, value: bytes) -> int:
    """The most that a guarded write adds to a request."""
    return 2 * len(key) + len(value) + OVERHEAD_BYTES


def is_too_large(error: RequestError) -> bool:
    """Whether a smaller request may be accepted."""
    return error.is_a(TooManyOps, RequestTooLarge)


def how_to_finish(error: RequestError | CommandError) -> str:
    """What writes the remaining keys after an error; empty if a second run may be enough."""
    if isinstance(error, RequestError):
        if error.is_a(PermissionDenied, UserEmpty):
            return "run the command again as a user who may read and write all these keys (--user)"
        if error.is_a(NoSpace):
            return "make room, then run the command again"
        if error.is_a(RequestTooLarge):
            return "raise the servers' --max-request-bytes, then run the command again"
    return ""
