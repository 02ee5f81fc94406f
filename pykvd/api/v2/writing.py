"""Writes changes of v2 keys: those that wait at the same time share a transaction.

A quota judges a transaction as a whole, so only changes under the same quotas share one. Events are
history, which does not count against a change that does not grow.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from pykvd.api.v2 import records
from pykvd.api.v2.changes import Change, KeyRequest, Planner, V2Event, skipped
from pykvd.api.v2.errors import RAFT_INTERNAL, V2Error
from pykvd.api.v2.nodes import to_bytes
from pykvd.cluster.node.responder import IGNORED
from pykvd.cluster.node.write.proposal import COMMAND_COST
from pykvd.common.cycles import drop_traceback, outcome
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.fairqueue import Client, FairQueue
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from pykvd.store.apply.lease_ttl import settle_ttl
from pykvd.store.auth.identity import ITSELF, UNMETERED, Identity
from pykvd.store.lessor import MAX_TTL

if TYPE_CHECKING:
    from pykvd.api.v2.state import State
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.cluster.node.write.proposals import Proposals
    from pykvd.common.tasks import Tasks
    from pykvd.store.apply.applier import Applier

#: The most changes and bytes in one transaction; a single larger change is written alone.
CHANGES_AT_ONCE: Final = 64
BYTES_AT_ONCE: Final = 256 << 10
#: The number of waiting changes that are considered for one transaction.
CONSIDERED_MAX: Final = 2 * CHANGES_AT_ONCE


class WritableStore(Protocol):
    """The part of `V2Store` that a writer uses."""

    state: State
    tasks: Tasks

    async def whole(self) -> None:
        """Wait until the in-memory v2 data has no half-applied change."""

    async def settle(self) -> None:
        """Wait until the in-memory v2 data has caught up with the cluster. Raises V2Error."""

    async def commit(self, guard: bytes, success: list[rpc.RequestOp], caller: Identity) -> bool:
        """Run v3 operations unless the key `guard` has a change that this member has not seen.

        Returns whether the operations ran.
        """


@dataclass(slots=True, eq=False)
class _PendingChange:
    """A requested v2 change whose caller waits for the outcome. `lease` is 0 without a TTL."""

    request: KeyRequest
    lease: int
    result: asyncio.Future[V2Event]
    granted: bool = False
    #: Whether this member's in-memory v2 data has caught up with all that the cluster had committed
    #: when this change was requested.
    settled: bool = False
    #: Whether a quota has refused this change in a batch, so that it must be retried alone.
    alone: bool = False
    #: When this change stops being retried; set once another member has written first.
    deadline: float | None = None


class ChangeWriter:
    """Writes a member's v2 changes in batches, in order per client and fairly among clients."""

    def __init__(
        self, store: WritableStore, local: LocalMember, applier: Applier, proposals: Proposals
    ) -> None:
        self._store = store
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._state = store.state
        self._loop = asyncio.get_running_loop()
        self._waiting: FairQueue[_PendingChange] = FairQueue()
        #: The v2 changes that are next to be written. They were taken from `_waiting`, where the
        #: clients take turns.
        self._queue: list[_PendingChange] = []
        self._is_writing = False

    async def change(self, request: KeyRequest, client: Client) -> V2Event:
        """Make a change and return its event. Raises V2Error."""
        lease = 0 if request.ttl is None else self._local.machine.rng.getrandbits(62) + 1
        pending = _PendingChange(request, lease, self._loop.create_future())
        self._waiting.push(client, pending)
        if not self._is_writing:
            self._is_writing = True
            self._store.tasks.start(self._write_all())
        return await outcome(pending.result)

    async def _write_all(self) -> None:
        try:
            while self._queue or self._waiting:
                await self._store.whole()
                self._admit()
                chosen, refused = self._plan()
                was_alone = any(pending.alone for pending, _ in chosen)
                if chosen:
                    await self._write(chosen)
                if refused:
                    await self._settle()
                self._queue = [each for each in self._queue if not each.result.done()]
                if was_alone:
                    # When a quota refuses a batch, its changes are retried in a transaction each.
                    # That is slow, so move them behind the changes that can still be batched.
                    self._queue.sort(key=lambda each: each.alone)
        finally:
            self._is_writing = False
            self._queue += [pending for _, pending in self._waiting.remove(lambda _: True)]
            for pending in self._queue:
                self._refuse(pending, V2Error(RAFT_INTERNAL, Failure.STOPPED.text))
            self._queue.clear()

    def _admit(self) -> None:
        """Move about two transactions' worth of waiting changes to the queue for writing.

        The clients take turns, so that none can crowd out the others.
        """
        size = sum(len(each.request.value) for each in self._queue)
        while self._waiting and len(self._queue) < CONSIDERED_MAX and size < 2 * BYTES_AT_ONCE:
            client, pending = self._waiting.pop()
            self._waiting.charge(client, COMMAND_COST + len(pending.request.value))
            size += len(pending.request.value)
            self._queue.append(pending)

    def _plan(self) -> tuple[list[tuple[_PendingChange, Change]], bool]:
        """Choose changes that do not depend on each other; the others wait for the next batch.

        Also returns whether a change was refused on the basis of a state that may be stale.
        """
        chosen: list[tuple[_PendingChange, Change]] = []
        touched: list[str] = []
        size = 0
        has_doubts = False
        for pending in self._queue:
            if pending.result.done() or _must_wait(pending.request, touched):
                continue
            refusal = None
            try:
                change = self._planner(pending, len(chosen)).plan(pending.request)
                # Take the path of the topmost node that changes; all other changed nodes are below
                # it.
                path = change.puts[0].path if change.puts else change.removed
            except V2Error as error:
                drop_traceback(error)
                refusal = error
                path = pending.request.path
            if any(_is_related(path, other) for other in touched):
                continue
            if refusal:
                if pending.settled:
                    self._refuse(pending, refusal)
                else:
                    has_doubts = True
                continue
            if chosen and not self._may_share(*chosen[0], pending, change):
                continue
            size += _size_of(change)
            if chosen and (size > BYTES_AT_ONCE or len(chosen) == CHANGES_AT_ONCE):
                break
            chosen.append((pending, change))
            touched.append(path)
        return chosen, has_doubts

    def _may_share(
        self, first: _PendingChange, its: Change, pending: _PendingChange, change: Change
    ) -> bool:
        """Whether two changes may share a transaction: quotas and NOSPACE must treat them alike."""
        applier = self._applier
        if not (applier.quotas.by_prefix or applier.alarms):
            return True
        return not (first.alone or pending.alone) and self._account(its) == self._account(change)

    def _account(self, change: Change) -> tuple[bool, object]:
        """Return whether a v2 change is exempt from quotas, and which prefix quota covers it.

        Of nested prefix quotas this is the innermost; it is None for an exempt change.
        """
        if self._is_unmetered(change):
            return True, None
        covering = self._applier.quotas.covering(records.node_key(change.event.key))
        return False, next(covering, None)

    def _is_unmetered(self, change: Change) -> bool:
        # During a NOSPACE alarm only deletions are exempt from the quota: even a write of the same
        # size grows the store, which keeps the old value.
        return bool(change.removed) if self._applier.alarms else not change.grows

    def _planner(self, pending: _PendingChange, ahead: int) -> Planner:
        ttl = pending.request.ttl
        expiry = None if ttl is None else self._state.expiry_in(min(ttl, MAX_TTL))
        return Planner(self._state.tree, self._loop.time(), pending.lease, expiry, ahead)

    async def _settle(self) -> None:
        """Catch up with other members' writes, so that no change is refused on stale state."""
        present = list(self._queue)
        try:
            await self._store.settle()
        except V2Error as error:
            for pending in present:
                self._refuse(pending, error)
        for pending in present:
            pending.settled = True

    async def _write(self, chosen: list[tuple[_PendingChange, Change]]) -> None:
        """Write a batch of changes; they stay queued if another member has written first."""
        operations: list[rpc.RequestOp] = []
        try:
            for pending, change in chosen:
                if pending.lease and not pending.granted:
                    self._grant(pending)
                operations += self._operations(change, pending.lease)
            following = self._state.stored_index + 1
            guard = records.event_key(following)
            if all(records.event_key(change.event.index) != guard for _, change in chosen):
                # A v3 command has removed the newest events, and the index skips theirs. Write the
                # guard all the same, because other members compare it.
                operations.insert(0, put(guard, records.encode_event(skipped(following))))
            unmetered = all(self._is_unmetered(change) for _, change in chosen)
            if not await self._store.commit(guard, operations, UNMETERED if unmetered else ITSELF):
                self._limit_retries([pending for pending, _ in chosen])
                return
        except RpcError as error:
            for pending, _ in chosen:
                pending.alone = len(chosen) > 1 and Failure.of(error) is Failure.NO_SPACE
                if not pending.alone:
                    self._refuse(pending, V2Error(RAFT_INTERNAL, error.message))
            return
        for pending, change in chosen:
            self._finish(pending, change)

    def _limit_retries(self, overtaken: list[_PendingChange]) -> None:
        """Fail the changes before which other members have kept writing for a request's timeout."""
        now = self._loop.time()
        for pending in overtaken:
            if pending.deadline is None:
                pending.deadline = now + self._local.config.request_timeout
            elif now >= pending.deadline:
                self._refuse(pending, V2Error(RAFT_INTERNAL, Failure.TIMEOUT.text))

    def _grant(self, pending: _PendingChange) -> None:
        """Propose a lease; it precedes the change that needs it in the log."""
        request = rpc.LeaseGrantRequest(
            ID=pending.lease, TTL=min(pending.request.ttl or 0, MAX_TTL)
        )
        settle_ttl(request, self._local.config.min_lease_ttl)
        payload = request.SerializeToString()
        self._proposals.propose(Command.LEASE_GRANT, payload, request, IGNORED, caller=ITSELF)
        pending.granted = True

    def _operations(self, change: Change, lease: int) -> list[rpc.RequestOp]:
        """Return the operations of a change, with its event last."""
        now = self._loop.time()
        found = [
            put(records.node_key(node.path), records.encode_node(node, now)) for node in change.puts
        ]
        if lease:
            found.append(put(records.lease_key(lease), to_bytes(change.event.key), lease))
        if change.removed:
            key = records.node_key(change.removed)
            found += [delete(key), delete(key + b"/", prefix_end(key + b"/"))]
        event = records.encode_event(change.event)
        return [*found, put(records.event_key(change.event.index), event)]

    def _finish(self, pending: _PendingChange, change: Change) -> None:
        """Resolve a written change with its event, as this member has received it."""
        ttl = pending.request.ttl
        index = change.event.index
        if ttl is not None and ttl < self._local.config.min_lease_ttl:
            # A v2 TTL is implemented by a lease, but leases have a minimum TTL of at least an
            # election timeout. For a shorter v2 TTL, set a timer that revokes the lease on time.
            self._loop.call_later(ttl, self._release, [pending.lease])
        self._release(change.released)
        # Search the history from its end: the event is among the newest, and there may be a
        # thousand.
        history = reversed(self._state.watches.history)
        event = next((each for each in history if each.index == index), change.event)
        if not pending.result.done():
            pending.result.set_result(event)

    def _refuse(self, pending: _PendingChange, error: V2Error) -> None:
        """Fail a change with an error, unless it was already made or its caller has left."""
        if pending.result.done():
            return
        pending.result.set_exception(error)
        if pending.granted:
            self._release([pending.lease])

    def _release(self, leases: list[int]) -> None:
        """Revoke leases that no node uses, or whose nodes have expired."""
        for lease in leases:
            request = rpc.LeaseRevokeRequest(ID=lease)
            payload = request.SerializeToString()
            try:
                self._proposals.propose(
                    Command.LEASE_REVOKE, payload, request, IGNORED, caller=ITSELF
                )
            except RpcError:
                # The member is stopping; the leases will expire by themselves.
                return


def _size_of(change: Change) -> int:
    """Estimate a change's size: the characters of its paths, its value and the previous value."""
    nodes = change.event.node, change.event.previous or {}
    values = sum(len(str(node.get("value", ""))) for node in nodes)
    return values + len(change.removed) + sum(len(node.path) for node in change.puts)


def _must_wait(request: KeyRequest, touched: list[str]) -> bool:
    """Whether a request clearly depends on a path that this batch already changes.

    Such a request need not be planned yet.
    """
    # A request that creates a key with a generated name, or that expires a node by its lease, has
    # no final path yet. It cannot be compared with the batch's paths, so assume no conflict for
    # now.
    if request.in_order or not request.path:
        return False
    return any(_is_related(request.path, other) for other in touched)


def _is_related(one: str, other: str) -> bool:
    """Whether one of two paths is the other or below it."""
    return one == other or one.startswith(other + "/") or other.startswith(one + "/")


def put(key: bytes, value: bytes, lease: int = 0) -> rpc.RequestOp:
    """An operation that writes a key."""
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=lease))


def delete(key: bytes, end: bytes = b"") -> rpc.RequestOp:
    """An operation that deletes a key, or all from it to `end`."""
    request = rpc.DeleteRangeRequest(key=key, range_end=end)
    return rpc.RequestOp(request_delete_range=request)
