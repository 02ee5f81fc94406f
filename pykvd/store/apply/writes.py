"""Puts and deletes keys in the store and in the lessor together."""

from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.protowire import DELETE_DELETED, DELETE_PREV_KVS, varint
from pykvd.common.steps import ITEM_BYTES, Budget, Work
from pykvd.store.apply.quotas import Quotas
from pykvd.store.lessor import Lessor
from pykvd.store.mvcc.index import Resume, ids_of
from pykvd.store.mvcc.operations import DeleteOp, PutOp
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.store import Store


class KeyWriter:
    """Changes keys and keeps the leases' key sets in step. Store.begin() must have been called."""

    def __init__(self, store: Store, lessor: Lessor, quotas: Quotas) -> None:
        self._quotas = quotas
        self._store = store
        self._lessor = lessor

    def check_put(self, request: PutOp) -> None:
        """Raise if a Put's lease is missing, or its key with `ignore_value` or `ignore_lease`."""
        self.check_lease(request.lease)
        self._check_key(request)

    def check_put_in_txn(self, request: PutOp) -> None:
        """Like `check_put`, in the order of checks that etcd up to 3.6 uses in transactions."""
        self._check_key(request)
        self.check_lease(request.lease)

    def check_lease(self, lease: int) -> None:
        """Raise if the lease of a put does not exist; 0 is none."""
        if lease and lease not in self._lessor.leases:
            raise Failure.LEASE_NOT_FOUND.error()

    def _check_key(self, request: PutOp) -> None:
        keeps = request.ignore_value or request.ignore_lease
        if keeps and request.key not in self._store.index.live:
            raise Failure.KEY_NOT_FOUND.error()

    def put(self, request: PutOp) -> bytes:
        """Apply a Put; return the encoded `prev_kv` field if it is requested and exists."""
        store = self._store
        key = request.key
        if request.prev_kv or request.ignore_value or request.ignore_lease:
            return self._put_with_previous(request)
        if request.lease or key in store.lease_of:
            self.write(key, request.value, request.lease)
        else:
            store.put(key, request.value, 0)
        return b""

    def _put_with_previous(self, request: PutOp) -> bytes:
        """Apply a Put that needs the key's previous version, to return it or keep a part of it."""
        store = self._store
        key = request.key
        value = request.value
        lease = request.lease
        previous = b""
        if request.prev_kv or request.ignore_value:
            previous = store.get(key) or b""
        if request.ignore_value:
            value = parse(previous).value
        if request.ignore_lease:
            lease = store.lease_of.get(key, 0)
        self.write(key, value, lease)
        return previous if request.prev_kv else b""

    def write(self, key: bytes, value: bytes, lease: int) -> None:
        """Put a key with this lease, or with none."""
        old_lease = self._store.lease_of.get(key, 0)
        self._store.put(key, value, lease)
        if old_lease != lease:
            if old_lease:
                self._lessor.detach(old_lease, key)
                # A lock's key ends with its lease id, and the lock is held while that lease lives.
                # So do not end the lease if such a key is rewritten without it.
                if self._lessor.emptied[-1:] == [old_lease] and key.endswith(b"/%x" % old_lease):
                    self._lessor.emptied.pop()
            if lease:
                self._lessor.attach(lease, key)

    def delete_key(self, request: DeleteOp) -> bytes:
        """Delete a single key; return the fields of the DeleteRangeResponse after its header."""
        store = self._store
        key = request.key
        if key not in store.index.live:
            return b""
        previous = store.get(key) if request.prev_kv else None
        self.delete([key])
        return DELETE_DELETED + varint(1) + (DELETE_PREV_KVS + previous[1:] if previous else b"")

    def delete_range(self, request: DeleteOp, budget: Budget) -> Work[list[bytes]]:
        """Delete a key range in steps; return the response's fields after its header, in pieces."""
        pieces = [b""]
        count = 0
        rest: Resume | None = request.key, request.range_end
        while rest is not None:
            keys, rest = self._store.index.first_keys(rest[0], rest[1], budget.step)
            if not keys:
                break
            if request.prev_kv:
                yield from self._read_previous(keys, pieces, budget)
            if self._quotas.by_prefix:
                yield from self._quotas.prepare(keys, budget)
            self.delete(keys)
            count += len(keys)
            if budget.spend(len(keys), sum(map(len, keys))):
                yield
        if count:
            pieces[0] = DELETE_DELETED + varint(count)
        return pieces

    def _read_previous(self, keys: list[bytes], pieces: list[bytes], budget: Budget) -> Work[None]:
        """Add the records of live keys to `pieces`, as `DeleteRangeResponse.prev_kvs`."""
        ids = ids_of(map(self._store.index.live.__getitem__, keys))
        while ids and not budget.is_dropped:
            records = self._store.backend.get_some(ids, budget.step * ITEM_BYTES)
            del ids[: len(records)]
            piece = b"".join([DELETE_PREV_KVS + framed[1:] for framed in records])
            budget.keep(pieces, piece)
            if budget.spend(len(records), 2 * len(piece)):
                yield

    def delete(self, keys: list[bytes]) -> None:
        """Delete live keys."""
        for key, lease in self._store.delete(*keys):
            self._lessor.detach(lease, key)
