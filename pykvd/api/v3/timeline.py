"""The Timeline service: history that the etcd API does not offer.

When revisions were written, when a key was changed, and which deleted keys are not yet compacted.
"""

from collections.abc import Generator
from itertools import islice
from typing import Final

from pykvd.api.v3.access import Access, Caller
from pykvd.api.v3.decode import decode
from pykvd.api.v3.read_scheduler import ReadScheduler, check_still_wanted
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.read.local_reads import LocalReads, Read
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.formats import RESTORE_MARKER
from pykvd.common.steps import STEP, fitting
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.mvcc.errors import UncertainTimeError
from pykvd.store.mvcc.index import PAGE_BYTES
from pykvd.store.mvcc.record import MAIN_SHIFT, TOMBSTONE

#: The most changes or keys in one History or Deleted response.
MOST: Final = 1000
#: Most revisions in one Times request.
MOST_TIMES: Final = 10_000
TOO_MANY_TIMES = f"pykvd: too many revisions: at most {MOST_TIMES} are allowed in one request"
UNCERTAIN = "pykvd: the members' clocks disagreed about that time; name a revision instead"


class TimelineService:
    """The gRPC Timeline service: the times of revisions, key histories and deleted keys."""

    def __init__(
        self, applier: Applier, reads: LocalReads, machine: Machine, access: Access
    ) -> None:
        self._applier = applier
        self._reads = reads
        self._access = access
        self._store = applier.store
        self._revision_times = applier.revision_times
        self._time_ns = machine.time_ns
        self._tasks = CallTasks()
        self._read_scheduler = ReadScheduler(machine.stopwatch)

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {
            methods.TIMELINE_REVISION_AT: self.revision_at,
            methods.TIMELINE_TIMES: self.times,
            methods.TIMELINE_HISTORY: self.history,
            methods.TIMELINE_DELETED: self.deleted,
        }

    def revision_at(self, call: Call, payload: bytes) -> bytes | None:
        """Return the newest revision at a given time."""
        request = decode(pb.RevisionAtRequest, payload)
        self._access.require_user(call, "revision_at")
        return self._read(call, lambda: self._revision_at(request))

    def _revision_at(self, request: pb.RevisionAtRequest) -> bytes:
        asked = max(0, request.time_ns)
        now = self._time_ns()
        try:
            revision = self._revision_times.revision_at(asked, self._store.revision, now)
        except UncertainTimeError:
            raise RpcError(Code.FAILED_PRECONDITION, UNCERTAIN) from None
        if revision is None:
            raise Failure.COMPACTED.error()
        # A first start records the time of the restore's revision, and then skips that revision.
        # The revision at which the cluster began has the same keys.
        revision = self._store.gaps.resumed_from(revision)
        compacted = self._store.compact_revision
        response = pb.RevisionAtResponse(
            revision=revision,
            time_ns=self._revision_times.time_of(revision, now) or 0,
            compact_revision=self._store.history_start if revision < compacted else compacted,
        )
        return self._applier.present_header() + response.SerializeToString()

    def times(self, call: Call, payload: bytes) -> None:
        """Return when revisions were written, to a caller who may read some key."""
        caller = self._access.require_user(call, "times")
        request = decode(pb.TimesRequest, payload)
        if len(request.revisions) > MOST_TIMES:
            raise RpcError(Code.INVALID_ARGUMENT, TOO_MANY_TIMES)

        def begin() -> None:
            revisions = list(request.revisions)
            newest = self._store.revision
            self._tasks.run(call, self._respond_with_times(call, caller, revisions, newest))

        self._read(call, begin)

    async def _respond_with_times(
        self, call: Call, caller: Caller, revisions: list[int], newest: int
    ) -> None:
        # A request without revisions needs no permission to read: it only asks for the server's
        # time, or tests whether the server has this service.
        if revisions:
            caller = self._access.permit(call, "times", self._access.permissions.check_any_read)
        times = pb.TimesResponse(now_ns=self._time_ns())
        await self._read_scheduler.run(
            self._times(revisions, newest),
            times.times_ns.extend,
            lambda: check_still_wanted(self._access, call, caller),
        )
        call.reply(self._applier.header.at(newest) + times.SerializeToString())

    def _times(self, revisions: list[int], newest: int) -> Generator[list[int], None, None]:
        now = self._time_ns()
        time_of = self._revision_times.time_of
        for start in range(0, len(revisions), STEP):
            some = revisions[start : start + STEP]
            yield [(time_of(each, now) or 0) if each <= newest else 0 for each in some]

    def history(self, call: Call, payload: bytes) -> bytes | None:
        """List the changes of a key that are not compacted."""
        request = decode(pb.HistoryRequest, payload)
        if not request.key:
            raise Failure.EMPTY_KEY.error()
        return self._read(call, lambda: self._history(call, request))

    def _history(self, call: Call, request: pb.HistoryRequest) -> bytes:
        self._permit(call, "history", request.key, b"")
        before = request.before_revision or self._store.revision + 1
        limit = _limit(request.limit)
        ids = self._store.history(request.key, before, limit + 1)
        now = self._time_ns()
        time_of = self._revision_times.time_of
        response = pb.HistoryResponse(
            changes=[
                pb.Change(
                    revision=each >> MAIN_SHIFT,
                    deleted=bool(each & TOMBSTONE),
                    time_ns=time_of(each >> MAIN_SHIFT, now) or 0,
                )
                for each in reversed(ids[-limit:])
            ],
            more=len(ids) > limit,
            compact_revision=self._store.history_start,
            restores=[
                pb.Restore(backup_revision=gap.before, revision=gap.restored)
                for gap in self._store.gaps.all
                if gap.after > self._store.compact_revision
            ],
        )
        return self._applier.present_header() + response.SerializeToString()

    def deleted(self, call: Call, payload: bytes) -> bytes | None:
        """List deleted keys whose last value is not compacted."""
        request = decode(pb.DeletedRequest, payload)
        if not request.key:
            raise Failure.EMPTY_KEY.error()
        return self._read(call, lambda: self._deleted(call, request))

    def _deleted(self, call: Call, request: pb.DeletedRequest) -> bytes:
        self._permit(call, "deleted", request.key, request.range_end)
        limit = _limit(request.limit)
        found = list(islice(self._store.deleted(request.key, request.range_end), limit + 1))
        limit = min(limit, fitting([key for key, _ in found], PAGE_BYTES))
        response = pb.DeletedResponse(next=found[limit][0] if len(found) > limit else b"")
        now = self._time_ns()
        time_of = self._revision_times.time_of
        for key, revision in found[:limit]:
            if revision and not key.startswith(RESTORE_MARKER):
                response.keys.add(key=key, revision=revision, time_ns=time_of(revision, now) or 0)
        return self._applier.present_header() + response.SerializeToString()

    def _read(self, call: Call, read: Read) -> bytes | None:
        """Run a linearizable read at a moment when no Raft entry is half applied.

        The revisions of an entry have their time only once the entry is fully applied.
        """
        return self._reads.read(call, lambda: self._reads.between_writes(call, read))

    def _permit(self, call: Call, action: str, key: bytes, end: bytes) -> None:
        """Check that the caller may read the keys."""
        request = rpc.RangeRequest(key=key, range_end=end)
        self._access.permit(call, action, self._access.permissions.check_range, request)


def _limit(asked: int) -> int:
    return min(asked, MOST) if asked > 0 else MOST
