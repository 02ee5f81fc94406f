"""Software transactional memory: buffers writes and commits them if nothing conflicts.

The levels of isolation are those of etcd's Go client. At all but `read_committed` what is committed
is serializable; they differ in what a run sees that is not committed, and in whether writes
conflict too.

A run whose commit is refused is retried after a random pause, which grows. That alone would favour
newcomers. So a caller that has lost often also retries at once, with the values that the failed
transaction returned: it needs one call where the others need two.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple, get_args

from pykvd.client import errors
from pykvd.client.core import methods, retry
from pykvd.client.core.steps import Pause
from pykvd.client.inputs import arguments
from pykvd.client.recipes.waiting import only
from pykvd.client.txn import Draft, commit, delete, get, mod_revision
from pykvd.client.values import KeyValue, RangeResult, TxnResult
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data
    from pykvd.common.clocks import Duration

Isolation = Literal["serializable_snapshot", "serializable", "repeatable_reads", "read_committed"]
"""Which changes of other clients a run may see.

- `serializable_snapshot`: all reads are of the revision of the first one. The commit fails if a key
  that was read has changed since, or one that is written was changed after that revision.
- `serializable`: the same without the check of what is only written: there the last one wins.
- `repeatable_reads`: each key is read when it is asked for, so a run may see keys of different
  revisions; it is not committed then. Any member serves reads from its local state.
- `read_committed`: the same, and nothing is checked: updates of others may be lost.

Within a run a key that was read stays the same at every level.
"""
PAUSES_PER_EXTRA_RUN: Final = 3
"""After every so many pauses, a caller gets one more immediate run before its next pause."""


class Read(NamedTuple):
    """The result of reading one key in a software transaction, with the revision of the read."""

    revision: int
    """The store's revision at the read."""
    found: KeyValue | None

    @property
    def changed(self) -> int:
        """The revision that last changed the key; 0 if there is no such key."""
        return self.found.mod_revision if self.found else 0


class Memory:
    """Runs a function as a software transaction (STM): commits it, and pauses on conflict."""

    def __init__(
        self,
        engine: Engine,
        isolation: Isolation,
        prefetch: Iterable[Data],
        timeout: Duration | None,
    ) -> None:
        """Set up a software transaction; raises TypeError or ValueError for a bad option."""
        arguments.choice("isolation", isolation, get_args(Isolation))
        self.engine = engine
        self.is_snapshot = isolation in {"serializable_snapshot", "serializable"}
        self._checks_reads = isolation != "read_committed"
        self._checks_writes = isolation == "serializable_snapshot"
        self._prefetch = arguments.keys("prefetch", prefetch)
        self._timeout = timeout
        self._known: dict[bytes, Read] = {}
        """The keys that the last run read, as of the revision at which its commit was refused."""
        self._began = 0.0
        self._pauses = self._runs_at_once = 0

    def begin(self) -> Plan[Run]:
        """Start one attempt at the software transaction; prefetch its keys in one request."""
        self._began = self.engine.clock()
        run = Run(self, self._known)
        if self._known:
            run.keep({key: self._known[key] for key in self._prefetch})
        elif self._prefetch:
            run.keep((yield from self.fetch(self._prefetch)))
        return run

    def fetch(self, keys: list[bytes], at: int = 0) -> Plan[dict[bytes, Read]]:
        """Read keys as of a revision; 0 for now.

        Snapshot reads are linearizable: a member's local state may not have that revision yet.
        """
        # Read a single key with a Range, which costs less than a Txn. Serializable reads stay in a
        # Txn, because a proxy may answer a serializable Range from its cache.
        if len(keys) == 1 and self.is_snapshot:
            request = rpc.RangeRequest(key=keys[0], revision=at)
            response = yield from self.engine.call(methods.RANGE, request, self._timeout)
            found = RangeResult.of(response)
            return {keys[0]: Read(at or found.revision, only(found))}
        reads = (get(key, revision=at, serializable=not self.is_snapshot) for key in keys)
        done = yield from self._send(Draft().then(*reads))
        return dict(zip(keys, _reads(done, at), strict=True))

    def commit(self, run: Run) -> Plan[bool]:
        """Commit an attempt's writes; False if a conflict or a compaction requires a retry."""
        self._known = {}
        if not run.is_compacted:
            # Copy the recorded reads: the user's function may have left a read running in another
            # task or thread, whose result could be added during the commit.
            reads = run.reads.copy()
            if done := (yield from self._send(self._draft(run, reads))):
                return True
            self._known = dict(zip(reads, _reads(done), strict=True))
        yield from self._back_off()
        return False

    def _draft(self, run: Run, reads: dict[bytes, Read]) -> Draft:
        draft = Draft().then(*(operation for _, operation in run.writes.values()))
        if self._checks_reads:
            draft.when(*(mod_revision(key) == read.changed for key, read in reads.items()))
            draft.otherwise(*(get(key) for key in reads))
        if self._checks_writes:
            after = run.snapshot + 1 if run.snapshot else arguments.INT64_MAX
            draft.when(*(mod_revision(key) < after for key in run.writes if key not in reads))
        return draft

    def _back_off(self) -> Plan[None]:
        if self._runs_at_once:
            self._runs_at_once -= 1
            return
        self._pauses += 1
        self._runs_at_once = self._pauses // PAUSES_PER_EXTRA_RUN
        self._known = {}
        yield Pause(retry.after_conflict(2 * self._pauses, self.engine.clock() - self._began))

    def _send(self, draft: Draft) -> Plan[TxnResult]:
        return commit(self.engine, draft.request, self._timeout)


class Run:
    """The reads and buffered writes of one attempt at a software transaction (STM).

    Its reads may run concurrently.
    """

    def __init__(self, memory: Memory, known: dict[bytes, Read]) -> None:
        self.memory = memory
        self._known = known
        self.reads: dict[bytes, Read] = {}
        self.writes: dict[bytes, tuple[bytes | None, rpc.RequestOp]] = {}
        self.snapshot = 0
        """The revision of all reads; 0 before the first response, and at the weaker levels."""
        self.is_compacted = False
        """Whether a read has found the snapshot's revision compacted."""
        self.has_ended = False

    def get(self, key: Data) -> Plan[bytes | None]:
        """A key's value, including this attempt's buffered writes; None if the key is absent."""
        name = arguments.key("key", key)
        found = None if name in self.writes else (yield from self._read(name)).found
        # Check again, because another task may have written the key during the read.
        if name in self.writes:
            return self.writes[name][0]
        return found.value if found else None

    def revision(self, key: Data) -> Plan[int]:
        """The revision that changed the stored key last; 0 if there is no such key."""
        return (yield from self._read(arguments.key("key", key))).changed

    def put(self, request: rpc.PutRequest, *, ignore_lease: bool) -> None:
        """Buffer a put until the commit."""
        self._check_running()
        # With `ignore_lease`, take the lease from this transaction's earlier buffered write of the
        # key, which the server never sees.
        if ignore_lease and request.key in self.writes:
            value, earlier = self.writes[request.key]
            if value is None:
                raise errors.KeyNotFound
            request.lease = earlier.request_put.lease
            request.ignore_lease = earlier.request_put.ignore_lease
        self.writes[request.key] = request.value, rpc.RequestOp(request_put=request)

    def delete(self, key: Data) -> None:
        """Buffer the deletion of a key until the commit."""
        self._check_running()
        self.writes[arguments.key("key", key)] = None, delete(key)

    def keep(self, reads: dict[bytes, Read]) -> None:
        """Record the results of reads.

        The first result fixes the run's snapshot, and the first result for a key fixes that key's
        value.
        """
        for key, read in reads.items():
            if self.memory.is_snapshot and not self.snapshot:
                self.snapshot = read.revision
            if self.snapshot in {0, read.revision}:
                self.reads.setdefault(key, read)

    def _read(self, key: bytes) -> Plan[Read]:
        if key in self._known:
            self.keep({key: self._known[key]})
        try:
            # With snapshot isolation the first response fixes the revision of all the transaction's
            # reads. If a concurrent read has fixed another revision meanwhile, this result is
            # dropped, so loop to read the key at that revision.
            while key not in self.reads:
                self.keep((yield from self.memory.fetch([key], self.snapshot)))
        except errors.Compacted:
            self.is_compacted = True
            raise
        return self.reads[key]

    def _check_running(self) -> None:
        if self.has_ended:
            raise RuntimeError(
                "the function of stm has ended, so this write would be lost; it must not be a "
                "generator or leave tasks behind, and a coroutine function needs AsyncClient"
            )


def _reads(done: TxnResult, at: int = 0) -> Iterator[Read]:
    """Yield a `Read` for each get in a Txn's result; `at` is the revision that was requested."""
    for response in done.responses:
        assert isinstance(response, RangeResult)
        yield Read(at or done.revision, only(response))
