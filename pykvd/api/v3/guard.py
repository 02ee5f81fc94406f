"""Checks in front of every call.

A client may require that a leader is known, a learner serves only some methods, a corrupt member
serves no keys, and a token may come from a login that this member has not applied yet.
"""

import asyncio
from collections.abc import Mapping
from functools import partial

from pykvd.api.v3.access import Access
from pykvd.api.v3.decode import decode
from pykvd.api.v3.deferred import DeferredStream
from pykvd.api.v3.observer import Observer
from pykvd.api.v3.tasks import CallTasks
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.observation.loop_steps import NOTED_S
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.net.transport import Call, Stream, StreamHandler, StreamReceiver, UnaryHandler
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.mvcc.errors import CORRUPT_TEXT

#: Metadata by which a client requires that the member knows a leader.
REQUIRE_LEADER = "hasleader"
#: Streams that require a leader are ended after this many consecutive checks without one, an
#: election timeout apart (etcd's figure).
CHECKS = 3
#: Methods that a learner serves, besides serializable Ranges.
LEARNER_UNARY = frozenset(
    {
        methods.STATUS.path,
        methods.OVERVIEW_CODES,
        methods.OVERVIEW_LOG,
        methods.OVERVIEW_MEMBERS,
        methods.OVERVIEW_RECENT,
        methods.OVERVIEW_SLOW,
        methods.OVERVIEW_TOP,
    }
)
LEARNER_STREAMS = frozenset({methods.SNAPSHOT.path})
#: The services that give out keys or values.
KEY_SERVICES = (
    "/etcdserverpb.KV/",
    "/etcdserverpb.Watch/",
    "/pykvdpb.Timeline/",
    "/pykvdpb.Tree/",
    "/v3electionpb.Election/",
    "/v3lockpb.Lock/",
)


class Guard:
    """Wraps every gRPC handler in the checks that all calls must pass, and times the calls.

    In the usual case (this member votes, knows a leader, and auth is off), that costs only a few
    attribute reads.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        reads: LocalReads,
        timings: RequestTimings,
        access: Access,
        *,
        requires_auth: bool = False,
    ) -> None:
        #: Whether only root is served while auth is off.
        self.requires_auth = requires_auth
        self._local = local
        self._applier = applier
        self._reads = reads
        self._timings = timings
        self._access = access
        self._observer = Observer(timings, access)
        self._tasks = CallTasks()
        self._streams: dict[Stream, StreamReceiver] = {}
        self._missed = 0
        self._timer: asyncio.TimerHandle | None = None

    def unary(self, handlers: Mapping[str, UnaryHandler]) -> dict[str, UnaryHandler]:
        """Wrap unary handlers in the checks."""
        return {path: self._guard_unary(path, handler) for path, handler in handlers.items()}

    def streams(self, handlers: Mapping[str, StreamHandler]) -> dict[str, StreamHandler]:
        """Wrap streaming handlers in the checks."""
        return {path: self._guard_stream(path, handler) for path, handler in handlers.items()}

    def _guard_unary(self, path: str, handler: UnaryHandler) -> UnaryHandler:
        local = self._local
        auth = self._applier.auth
        access = self._access
        samples = self._timings.usage.samples
        slow = self._timings.slow_log.limit
        sampled = self._observer.sampled
        ended = self._observer.ended
        held = self._observer.held
        backend = self._applier.store.backend
        alarms = self._applier.alarms
        plain = methods.PLAIN.get(path, path)
        # A lease grant by an unknown user waits until this member has caught up: it may be a new
        # user's first write, which must not fail because the user is not applied here yet.
        is_grant = plain == methods.LEASE_GRANT.path

        def guarded(call: Call, payload: bytes) -> bytes | None:
            started = perf_counter()
            if self.requires_auth and not auth.enabled:
                _check_root(call)
            if local.is_learner:
                _check_learner(path, payload)
            if backend.altered or alarms:
                self._check_intact(plain, path in methods.REPEATABLE)
            if not local.leader and _wants_leader(call):
                raise Failure.NO_LEADER.error()
            if auth.enabled and (access.must_wait(call) or (is_grant and access.is_unknown(call))):
                self._tasks.run(call, self._handle_later(handler, call, payload))
                reply = None
            elif samples:
                reply = sampled(path, handler, call, payload)
            else:
                reply = handler(call, payload)
            seconds = perf_counter() - started
            if seconds > NOTED_S:
                held(path, call, payload, seconds)
            if reply is None or samples or seconds > slow:
                call.on_end = partial(ended, path, payload, started)
            return reply

        return guarded

    def _check_intact(self, path: str, is_read: bool) -> None:
        """Refuse to serve keys if this member is corrupt; clients retry reads at another member."""
        if self._local.corruption and path.startswith(KEY_SERVICES):
            raise RpcError(Code.UNAVAILABLE, CORRUPT_TEXT) if is_read else Failure.CORRUPT.error()

    async def _handle_later(self, handler: UnaryHandler, call: Call, payload: bytes) -> None:
        """Handle a call once this member has caught up, so that it knows the caller's login."""
        await self._reads.read_barrier()
        reply = handler(call, payload)
        if reply is not None:
            call.reply(reply)

    def _guard_stream(self, path: str, handler: StreamHandler) -> StreamHandler:
        def guarded(stream: Stream) -> StreamReceiver:
            if self.requires_auth and not self._applier.auth.enabled:
                _check_root(stream)
            if self._local.is_learner and path not in LEARNER_STREAMS:
                raise Failure.LEARNER.error()
            self._check_intact(path, is_read=True)
            demanding = _wants_leader(stream)
            if demanding and not self._local.leader:
                raise Failure.NO_LEADER.error()
            receiver: StreamReceiver
            if self._applier.auth.enabled and self._access.must_wait(stream):
                receiver = DeferredStream(stream, handler, self._reads.read_barrier)
            else:
                receiver = handler(stream)
            if demanding:
                self._watch(stream, receiver)
            return receiver

        return guarded

    def _watch(self, stream: Stream, receiver: StreamReceiver) -> None:
        self._streams[stream] = receiver
        if self._timer is None:
            self._schedule()

    def _schedule(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._local.config.election_timeout, self._check)

    def _check(self) -> None:
        """End the streams that require a leader after `CHECKS` checks in a row found none."""
        self._timer = None
        self._streams = {each: owner for each, owner in self._streams.items() if not each.done}
        self._missed = 0 if self._local.leader else self._missed + 1
        if self._missed >= CHECKS:
            streams, self._streams = self._streams, {}
            for stream, receiver in streams.items():
                stream.finish(Failure.NO_LEADER.code, Failure.NO_LEADER.text)
                # The stream was ended here and not by its handler, so tell the handler that it is
                # closed; a watch stream then releases its watchers.
                receiver.closed()
        if self._streams:
            self._schedule()

    def stop(self) -> None:
        """Stop the periodic check for a leader."""
        if self._timer:
            self._timer.cancel()


def _wants_leader(call: Call | Stream) -> bool:
    return call.metadata.get(REQUIRE_LEADER) == "true"


def _check_root(call: Call | Stream) -> None:
    # The code is Unavailable, so that applications keep their state and retry.
    if call.common_name != "root":
        raise RpcError(
            Code.UNAVAILABLE,
            "pykvd: only root is served until the cluster is restored, or `pykvctl auth init` "
            "enables auth (--require-auth)",
        )


def _check_learner(path: str, payload: bytes) -> None:
    if path in LEARNER_UNARY:
        return
    if path == methods.RANGE.path and decode(rpc.RangeRequest, payload).serializable:
        return
    raise Failure.LEARNER.error()
