"""Copies one cluster's keys to another, and follows its changes.

A transaction of the source stays one transaction. All writes put or delete given
keys, in the order of the source, so any of them may be sent again when its outcome is unknown: the
mirror outlives failures of both clusters.

With a bookmark, a key of the destination, each transaction also writes the mirror's position, and
only succeeds if that has not changed. So every change is made exactly once, also after a restart of
the mirror, and even if a cancelled request arrives late.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby

from pykvctl.connection.client import Client
from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.connection.watcher import Watch
from pykvctl.errors import CommandError, RequestError
from pykvd.common.etcd.methods import RANGE, TXN
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

# Bytes in one request of the initial copy; servers accept 1.5 MiB unless set otherwise.
BATCH_BYTES = 512 * 1024

_REPEATABLE_TXN = TXN.repeated()


@dataclass(frozen=True)
class Mark:
    """A mirror's position: the next revision, and how many of its changes are applied."""

    revision: int = 0
    made: int = 0

    def encode(self) -> bytes:
        """The value of a bookmark."""
        return f"{self.revision} {self.made}".encode()


@dataclass
class Mirror:
    """A mirror of the keys with `prefix`, which is replaced by `new_prefix`.

    A transaction of the destination has `ops_max` operations at most. `bookmark` is a key of the
    destination, or empty. `written` counts keys. Methods raise RequestError, the compaction of what
    was not copied yet among others, and CommandError for a bookmark that is not this mirror's.
    """

    source: Client
    destination: Client
    prefix: bytes
    new_prefix: bytes
    ops_max: int
    bookmark: bytes = b""
    written: int = 0
    _mark: Mark = Mark()

    def __post_init__(self) -> None:
        if self.bookmark:
            # The bookmark takes one operation of each transaction.
            self.ops_max = max(1, self.ops_max - 1)

    def run(self, revision: int) -> None:
        """Continue from the bookmark or from `revision`; copy all keys first if both are 0."""
        if self.bookmark:
            self._read_bookmark()
        if self._mark.revision:
            revision = self._mark.revision
        self._follow(revision or self._copy())

    def _read_bookmark(self) -> None:
        found = self.destination.unary(RANGE, rpc.RangeRequest(key=self.bookmark), None).kvs
        try:
            self._mark = Mark(*map(int, found[0].value.split())) if found else Mark()
        except (TypeError, ValueError):
            raise CommandError(f"{quote(self.bookmark)} is not a bookmark of make-mirror") from None

    def _copy(self) -> int:
        """Copy all keys as of one revision; returns the next one."""
        pages = Pages(self.source, key_range(self.prefix, prefix=True), None)
        for batch in self._batches(pages):
            self._write(batch, self._mark)
        self._write([], Mark(pages.revision + 1))
        return pages.revision + 1

    def _batches(self, pairs: Iterable[kvpb.KeyValue]) -> Iterator[list[rpc.RequestOp]]:
        """Writes of the pairs, as many at once as a request may hold."""
        batch: list[rpc.RequestOp] = []
        size = 0
        for op in map(self._put, pairs):
            if batch and (len(batch) == self.ops_max or size + op.ByteSize() > BATCH_BYTES):
                yield batch
                batch = []
                size = 0
            batch.append(op)
            size += op.ByteSize()
        if batch:
            yield batch

    def _follow(self, revision: int) -> None:
        """Repeat all changes from `revision` on, without end."""
        key, range_end = key_range(self.prefix, prefix=True)
        request = rpc.WatchCreateRequest(
            key=key,
            range_end=range_end,
            start_revision=revision,
            progress_notify=bool(self.bookmark),
        )
        with Watch(self.source, request) as watch:
            for update in watch:
                if update.response.canceled:
                    code = "OutOfRange" if update.response.compact_revision else "Canceled"
                    raise RequestError(code, update.reason)
                self._repeat(update.response.events)
                if update.is_progress:
                    # While only other keys change, the bookmark must advance too, or a compaction
                    # could pass it.
                    self._write([], Mark(update.response.header.revision + 1))

    def _repeat(self, events: Iterable[kvpb.Event]) -> None:
        for revision, group in groupby(events, key=lambda event: event.kv.mod_revision):
            ops = [self._op(event) for event in group]
            made = self._mark.made if self._mark.revision == revision else 0
            while made < len(ops):
                batch = ops[made : made + self.ops_max]
                made += len(batch)
                self._write(batch, Mark(revision, made) if made < len(ops) else Mark(revision + 1))

    def _write(self, ops: list[rpc.RequestOp], mark: Mark) -> None:
        """Apply operations in one transaction, which advances the mirror to `mark`."""
        if self.bookmark:
            self._write_marked(ops, mark)
        elif ops:
            self.destination.unary(_REPEATABLE_TXN, rpc.TxnRequest(success=ops), None)
        self._mark = mark
        self.written += len(ops)

    def _write_marked(self, ops: list[rpc.RequestOp], mark: Mark) -> None:
        value = mark.encode()
        moved = rpc.RequestOp(request_put=rpc.PutRequest(key=self.bookmark, value=value))
        request = rpc.TxnRequest(
            compare=[self._unmoved()],
            success=[*ops, moved] if mark != self._mark else ops,
            failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=self.bookmark))],
        )
        answer = self.destination.unary(_REPEATABLE_TXN, request, None)
        # If the bookmark is already there, an attempt whose answer was lost has succeeded.
        if not answer.succeeded and [
            pair.value for pair in answer.responses[0].response_range.kvs
        ] != [value]:
            raise CommandError(f"the bookmark {quote(self.bookmark)} was moved by another writer")

    def _unmoved(self) -> rpc.Compare:
        """The condition that no other writer has changed the bookmark."""
        if not self._mark.revision:
            return rpc.Compare(key=self.bookmark, target=rpc.Compare.VERSION, version=0)
        value = self._mark.encode()
        return rpc.Compare(key=self.bookmark, target=rpc.Compare.VALUE, value=value)

    def _op(self, event: kvpb.Event) -> rpc.RequestOp:
        if event.type == kvpb.Event.PUT:
            return self._put(event.kv)
        delete = rpc.DeleteRangeRequest(key=self._new_key(event.kv.key))
        return rpc.RequestOp(request_delete_range=delete)

    def _put(self, pair: kvpb.KeyValue) -> rpc.RequestOp:
        put = rpc.PutRequest(key=self._new_key(pair.key), value=pair.value)
        return rpc.RequestOp(request_put=put)

    def _new_key(self, key: bytes) -> bytes:
        return self.new_prefix + key[len(self.prefix) :]
