"""Brings the store to the state of a file, by guarded transactions."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from pykvctl.connection.client import Client
from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import is_beside, key_range
from pykvctl.errors import CommandError, RequestError
from pykvctl.output.differences import Difference
from pykvctl.tasks.filetext import KeyFileError, Pair, too_large
from pykvd.common.gotext.quoting import quote
from pykvd.common.methods import PUT, TXN
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import KeyValue

T = TypeVar("T")

#: Keys and bytes in one transaction; servers allow 128 operations and 1.5 MiB by default.
KEYS_AT_ONCE = 128
BYTES_AT_ONCE = 1 << 20
#: Bytes of a request in addition to the key (sent twice) and the value.
OVERHEAD_BYTES = 64
#: Bytes that a server adds to a Put before it compares it with its limit.
ENVELOPE_BYTES = 18
TOO_MANY = "etcdserver: too many operations in txn request"


def moved(pair: Pair, prefix: bytes, to: bytes, *, any_prefix: bool) -> Pair:
    """The pair with `to` in place of `prefix`; raises KeyFileError."""
    if not pair.key.startswith(prefix):
        raise KeyFileError(pair.line, f"{quote(pair.key)} is not below {quote(prefix)}")
    if to == prefix or not pair.key:
        return pair
    key = to + pair.key.removeprefix(prefix)
    if is_beside(key, to) and not (any_prefix or is_beside(pair.key, prefix)):
        text = f"write --to {quote(to + b'/')}, or add --any-prefix"
        raise KeyFileError(pair.line, f"{quote(pair.key)} would become {quote(key)}: {text}")
    return pair._replace(key=key)


class Wanted:
    """The checked pairs of a file, in a temporary database: sorted, and not all in memory."""

    def __init__(self) -> None:
        import sqlite3  # noqa: PLC0415 - a Python may lack it

        self._db = sqlite3.connect("")
        self._db.execute("create table pairs (key blob primary key, value blob, line integer)")
        self.count = 0

    def fill(self, pairs: Iterable[Pair], max_bytes: int) -> None:
        """Load all pairs; raises KeyFileError for the first that cannot be imported."""
        for pair in pairs:
            key, value, line = pair
            if not key:
                raise KeyFileError(line, "the key is empty")
            if _size(key, value) > max_bytes and (
                rpc.PutRequest(key=key, value=value).ByteSize() + ENVELOPE_BYTES > max_bytes
            ):
                raise too_large(line, max_bytes)
            try:
                self._db.execute("insert into pairs values (?, ?, ?)", pair)
            except self._db.IntegrityError:
                text = f"{quote(key)} is also in line {self.line_of(key)}"
                raise KeyFileError(line, text) from None
            self.count += 1

    def line_of(self, key: bytes) -> int:
        """The line of a key; 0 if the file does not have it."""
        row = self._db.execute("select line from pairs where key = ?", (key,)).fetchone()
        return int(row[0]) if row else 0

    def __iter__(self) -> Iterator[KeyValue]:
        for key, value in self._db.execute("select key, value from pairs order by key"):
            yield KeyValue(key=key, value=value)

    def close(self) -> None:
        """Remove the database."""
        self._db.close()


class Import:
    """Finds and writes the differences; `spared` counts the leased keys that were not pruned."""

    def __init__(self, client: Client, wanted: Wanted, timeout_s: float) -> None:
        self._client = client
        self._wanted = wanted
        self._timeout_s = timeout_s
        self._keys_at_once = KEYS_AT_ONCE
        self.written = self.spared = 0

    def changes(self, progress: Callable[[int], None]) -> Iterator[Difference]:
        """Keys of the file that are missing or differ; `progress` gets the number compared."""
        done = 0
        for batch in self._batches(self._wanted, lambda pair: _size(pair.key, pair.value)):
            for pair, present in zip(batch, self._read(batch), strict=True):
                if present is None or present.value != pair.value:
                    yield Difference(present, pair)
            progress(done := done + len(batch))

    def _read(self, batch: list[KeyValue]) -> list[KeyValue | None]:
        reads = [rpc.RequestOp(request_range=rpc.RangeRequest(key=pair.key)) for pair in batch]
        try:
            answer = self._txn(rpc.TxnRequest(success=reads))
        except RequestError as error:
            if len(batch) == 1 or not (error.details == TOO_MANY or "large" in error.details):
                raise
            half = self._keys_at_once = (len(batch) + 1) // 2
            return self._read(batch[:half]) + self._read(batch[half:])
        return [next(iter(each.response_range.kvs), None) for each in answer.responses]

    def surplus(self, prefix: bytes) -> Iterator[Difference]:
        """Keys below the prefix that the file does not have; those with a lease stay."""
        for pair in Pages(self._client, key_range(prefix, prefix=True), self._timeout_s):
            if self._wanted.line_of(pair.key):
                continue
            if pair.lease:
                self.spared += 1
            else:
                yield Difference(pair, None)

    def write(self, differences: Iterable[Difference]) -> Iterator[Difference]:
        """Write the differences, and yield each once it is written."""
        for batch in self._batches(differences, _written_size):
            yield from self._commit(batch)

    def _batches(self, items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
        """Groups that fit into a transaction; a large item is alone."""
        batch: list[T] = []
        total = 0
        for each in items:
            size = size_of(each)
            if batch and (len(batch) >= self._keys_at_once or total + size > BYTES_AT_ONCE):
                yield batch
                batch, total = [], 0
            batch.append(each)
            total += size
        if batch:
            yield batch

    def _commit(self, batch: list[Difference]) -> Iterator[Difference]:
        request = rpc.TxnRequest()
        for each in batch:
            before, write = each.before, request.success.add()
            revision = before.mod_revision if before else 0
            request.compare.add(key=each.key, target=rpc.Compare.MOD, mod_revision=revision)
            if each.after is None:
                write.request_delete_range.key = each.key
            else:
                put = write.request_put
                put.key, put.value, put.lease = (
                    each.key,
                    each.after.value,
                    before.lease if before else 0,
                )
        try:
            succeeded = self._txn(request).succeeded
        except RequestError as error:
            if not (error.details == TOO_MANY or "large" in error.details):
                raise
            if len(batch) > 1:
                yield from self._commit(batch[: len(batch) // 2])
                yield from self._commit(batch[len(batch) // 2 :])
                return
            if batch[0].after is None:
                raise
            succeeded = self._put(request.success[0].request_put, batch[0].before)
        if not succeeded:
            raise CommandError("a key was changed by another client during the import")
        self.written += len(batch)
        yield from batch

    def _put(self, put: rpc.PutRequest, before: KeyValue | None) -> bool:
        """Write a value that leaves no room for a guard, if its key is unchanged just before."""
        if self._read([KeyValue(key=put.key)]) != [before]:
            return False
        self._client.unary(PUT, put, self._timeout_s, quiet=True)
        return True

    def _txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        method = TXN if request.compare else TXN.repeated()
        return self._client.unary(method, request, self._timeout_s, quiet=True)


def _size(key: bytes, value: bytes) -> int:
    return 2 * len(key) + len(value) + OVERHEAD_BYTES


def _written_size(each: Difference) -> int:
    return _size(each.key, each.after.value if each.after else b"")
