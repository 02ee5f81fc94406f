"""Brings the store to the state of a file, by guarded transactions."""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from pykvctl.connection.client import Client
from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.errors import CommandError, RequestError
from pykvctl.output.differences import Difference
from pykvctl.tasks.keyfiles import KeyFileError, Pair
from pykvd.common.gotext.quoting import quote
from pykvd.common.methods import TXN
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import KeyValue

#: Keys and bytes in one transaction; servers allow 128 operations and 1.5 MiB by default.
KEYS_AT_ONCE = 128
BYTES_AT_ONCE = 1 << 20
#: Bytes of a request in addition to the key (sent twice) and the value.
OVERHEAD_BYTES = 64
TOO_MANY = "etcdserver: too many operations in txn request"


class Wanted:
    """The checked pairs of a file, in a temporary database: sorted, and not all in memory."""

    def __init__(self) -> None:
        self._db = sqlite3.connect("")
        self._db.execute("create table pairs (key blob primary key, value blob, line integer)")
        self.count = 0

    def fill(self, pairs: Iterable[Pair], prefix: bytes, max_bytes: int) -> None:
        """Load all pairs; raises KeyFileError for the first that cannot be imported."""
        for pair in pairs:
            key, line = pair.key, pair.line
            if not key:
                raise KeyFileError(line, "the key is empty")
            if not key.startswith(prefix):
                raise KeyFileError(line, f"{quote(key)} is not below {quote(prefix)}")
            if _size(key, pair.value) > max_bytes:
                text = f"a request may have {max_bytes} bytes; --max-request-bytes changes that"
                raise KeyFileError(line, f"the value is too large: {text}")
            try:
                self._db.execute("insert into pairs values (?, ?, ?)", pair)
            except sqlite3.IntegrityError:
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
        pairs, done = iter(self._wanted), 0
        while batch := list(islice(pairs, self._keys_at_once)):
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
        batch: list[Difference] = []
        total = 0
        for each in differences:
            size = _size(each.key, each.after.value if each.after else b"")
            if batch and (len(batch) >= self._keys_at_once or total + size > BYTES_AT_ONCE):
                yield from self._commit(batch)
                batch, total = [], 0
            batch.append(each)
            total += size
        if batch:
            yield from self._commit(batch)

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
            if len(batch) == 1 or not (error.details == TOO_MANY or "large" in error.details):
                raise
            yield from self._commit(batch[: len(batch) // 2])
            yield from self._commit(batch[len(batch) // 2 :])
            return
        if not succeeded:
            raise CommandError("a key was changed by another client during the import")
        self.written += len(batch)
        yield from batch

    def _txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        method = TXN if request.compare else TXN.repeated()
        return self._client.unary(method, request, self._timeout_s, quiet=True)


def _size(key: bytes, value: bytes) -> int:
    return 2 * len(key) + len(value) + OVERHEAD_BYTES
