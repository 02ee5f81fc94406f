"""Keeps the v2 state up to date with the v3 keys, and changes them by transactions and leases."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from itertools import groupby
from typing import TYPE_CHECKING, Final

from pykvd.api.v2 import records
from pykvd.api.v2.changes import KeyRequest
from pykvd.api.v2.errors import RAFT_INTERNAL, V2Error
from pykvd.api.v2.nodes import to_bytes
from pykvd.api.v2.state import Record, State
from pykvd.api.v2.writing import ChangeWriter, delete, put
from pykvd.api.v3.lease import TIME_TO_LIVE
from pykvd.cluster.node.observation.audit import check_log, when_logged
from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.fairqueue import client_of
from pykvd.common.logs import get_logger
from pykvd.common.steps import Budget, Work
from pykvd.common.tasks import Tasks
from pykvd.net.transport.grpc import unframed
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import ITSELF, Identity, shown
from pykvd.store.auth.store import ROOT
from pykvd.store.watch.watcher import Selector, Watcher

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.api.v2.changes import V2Event
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.observation.audit import Audit
    from pykvd.cluster.node.observation.request_timings import RequestTimings
    from pykvd.cluster.node.peers import Peers
    from pykvd.cluster.node.read.local_reads import LocalReads
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.cluster.space.admission import Space
    from pykvd.raft import RawNode
    from pykvd.store.apply.applier import Applier
    from pykvd.store.watch.hub import Hub

#: Seconds that a follower leaves the leader to record a v2 node's expiry before it does so itself.
#: Also the pause before a failed attempt to record an expiry is retried.
EXPIRY_WAIT: Final = 1.0

_log = get_logger("v2")


class V2Store:
    """Keeps one member's v2 data, from `start` to `stop`; reads are served from `state`.

    It follows the v3 keys that hold the v2 data with a watcher.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        reads: LocalReads,
        peers: Peers,
        raft: RawNode,
        hub: Hub,
        audit: Audit,
        timings: RequestTimings,
        space: Space,
    ) -> None:
        self.local = local
        self._applier = applier
        self._proposals = proposals
        self._reads = reads
        self.peers = peers
        self.raft = raft
        self._hub = hub
        self._audit = audit
        self.timings = timings
        self._space = space
        self._loop = asyncio.get_running_loop()
        self.state = State(self._loop.time, self.stamp)
        self.started = self.stamp()
        self._writing = asyncio.Lock()
        self._seen = 0
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        #: Watch responses that are not yet applied to `state`, and the paused work of applying
        #: them.
        self._received: deque[bytes] = deque()
        self._applying: Work[None] | None = None
        self._watcher: Watcher | None = None
        self.tasks = Tasks()
        self._writer = ChangeWriter(self, local, applier, proposals)
        applier.auth.listeners.append(self.state.watches.recheck)

    @property
    def needs_v3_root(self) -> bool:
        """Whether v2 requests need a v3 root login, because auth is on in v3 and off in v2."""
        return self._applier.auth.enabled and not self.state.auth_enabled

    def v3_root_password(self, name: str) -> bytes | None:
        """Return the password hash of a v3 user that has the root role; None for any other name."""
        user = self._applier.auth.users.get(name)
        return user.password if user and ROOT in user.roles else None

    def stamp(self, seconds: float = 0.0) -> str:
        """Return the wall-clock time `seconds` from now, in Go's format."""
        return self.stamp_of(self.local.machine.time_ns() + int(seconds * 1e9))

    def stamp_of(self, nanoseconds: int) -> str:
        """Return a time since the epoch in Go's format."""
        whole, rest = divmod(nanoseconds, 10**9)
        fraction = f".{rest:09}".rstrip("0").rstrip(".")
        return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(whole)) + fraction + "Z"

    @property
    def now(self) -> float:
        """The loop's clock, by which nodes expire."""
        return self._loop.time()

    def start(self) -> None:
        """Read all v2 keys and follow their changes."""
        selector = Selector(records.PREFIX, prefix_end(records.PREFIX))
        store = self._applier.store
        request = rpc.RangeRequest(key=selector.key, range_end=selector.end)
        response = rpc.RangeResponse.FromString(b"".join(store.range(request).kvs))
        found = [Record(kv.key, kv.value, kv.mod_revision) for kv in response.kvs]
        self._drop_received()
        self.state.watches.recovered_at = self._applier.recoveries.last.revision
        ended = self.state.load(found)
        self._reached(store.revision)
        self._watcher = Watcher(_Session(self), 0, selector, start=store.revision + 1)
        self._hub.add(self._watcher)
        self._end(ended)
        if self.state.tree.leased:
            self.tasks.start(self._learn_times())

    def stop(self) -> None:
        """Stop following the changes of the v3 keys, and cancel background work."""
        if self._watcher:
            self._hub.remove(self._watcher)
            self._watcher = None
        self.tasks.cancel()
        self._drop_received()

    def _drop_received(self) -> None:
        self._received.clear()
        self._applying = None

    def apply_events(self, responses: Iterable[bytes]) -> None:
        """Apply the events of serialized WatchResponses; many take several loop iterations."""
        self._received += responses
        if self._applying is None:
            self._applying = self._apply_received()
            self._continue(self._applying)

    def _continue(self, work: Work[None]) -> None:
        if work is not self._applying:
            return
        self._applying = None
        for _ in work:
            self._applying = work
            self._loop.call_soon(self._continue, work)
            return

    def _apply_received(self) -> Work[None]:
        budget = Budget(self._applier.store.step)
        while self._received:
            yield from self._apply(self._received.popleft(), budget)

    def _apply(self, message: bytes, budget: Budget) -> Work[None]:
        response = rpc.WatchResponse.FromString(message)
        changed = (
            Record(
                event.kv.key,
                None if event.type == kvpb.Event.DELETE else event.kv.value,
                event.kv.mod_revision,
            )
            for event in response.events
        )
        for revision, group in groupby(changed, lambda record: record.revision):
            self._end((yield from self.state.apply_in_steps(group, budget)))
            self._reached(revision)

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Reload everything: a compaction removed changes that were not read yet."""
        _log.warn("reading the v2 keys again after a compaction", revision=compact_revision)

        def restart() -> None:
            self._hub.remove(watcher)
            # Reload only if the store was not stopped in the meantime.
            if self._watcher is watcher:
                self.start()

        self._loop.call_soon(restart)

    def _reached(self, revision: int) -> None:
        self._seen = max(self._seen, revision)
        for wanted, future in self._waiting:
            if wanted <= revision and not future.done():
                future.set_result(None)
        self._waiting = [each for each in self._waiting if each[0] > revision]

    async def _follow(self, revision: int) -> None:
        """Wait until the in-memory v2 data includes this v3 revision, which changed v2 keys."""
        if revision > self._seen:
            future = self._loop.create_future()
            self._waiting.append((revision, future))
            await future

    # Reads and writes

    async def whole(self) -> None:
        """Wait until the in-memory v2 data has no half-applied change.

        That stays true until the caller's next await.
        """
        # Looping on `sleep(0)` wastes no time here, because each event loop iteration applies a
        # further part of the pending change.
        while self._applying is not None:  # noqa: ASYNC110
            await asyncio.sleep(0)

    async def settle(self) -> None:
        """Wait until `state` has caught up with the cluster. Raises V2Error."""
        try:
            await self._reads.read_barrier()
        except RpcError as error:
            raise V2Error(RAFT_INTERNAL, error.message) from None
        if self._hub.busy:
            served = asyncio.Event()
            self._hub.when_served(served.set)
            await served.wait()
        await self.whole()

    async def change(self, request: KeyRequest, peer: str = "", user: str = "") -> V2Event:
        """Make a change for the client at `peer` and return its event. Raises V2Error."""
        audited = peer and self.local.config.audit_writes
        try:
            if not self._space.admit(len(request.value)):
                await self._space.make_room(len(request.value))
            if audited:
                check_log()
        except RpcError as error:
            raise V2Error(RAFT_INTERNAL, error.message) from None
        event = await self._writer.change(request, client_of(peer, user))
        if audited:
            key = to_bytes(event.key)
            cause = {"method": "v2", "user": shown(user), "peer": peer}
            self._audit.wrote(event.action, key, event.index, **cause)
            logged = asyncio.Event()
            when_logged(logged.set)
            await logged.wait()
        return event

    async def commit(self, guard: bytes, success: list[rpc.RequestOp], caller: Identity) -> bool:
        """Run v3 operations unless the key `guard` has a change that this member has not seen.

        Returns whether the operations ran.
        """
        request = rpc.TxnRequest(
            compare=[
                rpc.Compare(
                    key=guard,
                    target=rpc.Compare.MOD,
                    mod_revision=self.state.revisions.get(guard, 0),
                )
            ],
            success=success,
            failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=guard))],
        )
        answer = await self._proposals.execute(Command.TXN, request, caller)
        response = rpc.TxnResponse.FromString(answer)
        if response.succeeded:
            await self._follow(response.header.revision)
            return True
        newer = response.responses[0].response_range.kvs
        await self._follow(newer[0].mod_revision if newer else self._seen)
        return False

    async def save_auth(self, name: str, value: object) -> bool:
        """Write or (with None) delete a user, a role or `enabled`.

        Returns False if another request has changed that record in the meantime.
        """
        key = records.AUTH + name.encode()
        operation = delete(key) if value is None else put(key, records.encode(value))
        async with self._writing:
            return await self.commit(key, [operation], ITSELF)

    # Expiry

    def _end(self, leases: list[int]) -> None:
        """Expire the nodes of these ended leases now, and new nodes without a lease in time."""
        for lease in leases:
            self.tasks.start(self._expire(lease))
        for lease in self.state.take_orphans():
            self.tasks.start(self._expire_orphan(lease))

    async def _expire_orphan(self, lease: int) -> None:
        """Expire a key after its TTL, unless it gets its lease meanwhile."""
        node = self.state.tree.leased.get(lease)
        # Leave a directory alone. A mirror's first copy brings the leases last, and the source's
        # next refresh would bring back the directory without its children.
        if node and node.expiry and not node.is_dir:
            await asyncio.sleep(node.expiry.deadline - self.now)
            if self.state.tree.leased.get(lease) is node and lease not in self.state.live_leases:
                await self._expire(lease)

    async def _expire(self, lease: int) -> None:
        """Delete the v2 node whose lease has ended, unless another member does so first."""
        if not self.local.is_leader:
            await asyncio.sleep(EXPIRY_WAIT)
        while lease in self.state.tree.leased:
            # During a migration the source cluster writes the expiry, so only wait for it.
            if self._applier.migration.active:
                await asyncio.sleep(EXPIRY_WAIT)
                continue
            try:
                await self.change(KeyRequest("expire", "", lease=lease))
            except V2Error:
                await asyncio.sleep(EXPIRY_WAIT)

    async def _learn_times(self) -> None:
        """Get the remaining time of nodes that existed before this member started."""
        for lease, node in list(self.state.tree.leased.items()):
            left = await self._time_left(lease)
            if left is not None and node.lease == lease:
                node.expiry = self.state.expiry_in(left)

    async def _time_left(self, lease: int) -> int | None:
        if self.local.is_leader:
            known = lease in self._applier.lessor.leases
            return self._applier.lessor.remaining(lease, self._loop.time()) if known else None
        request = rpc.LeaseTimeToLiveRequest(ID=lease)
        try:
            response = await self.peers.retry_at_leader(TIME_TO_LIVE, request.SerializeToString())
        except RpcError:
            return None
        return max(0, rpc.LeaseTimeToLiveResponse.FromString(response).TTL)


class _Session:
    """Receives the events of a v3 watch on the keys with v2 data, and passes them to `V2Store`.

    It implements `pykvd.store.watch.watcher.WatchSession`.
    """

    congested = False

    def __init__(self, store: V2Store) -> None:
        self._store = store

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        self._store.apply_events(unframed(framed, count))

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        self._store.compacted(watcher, compact_revision)
