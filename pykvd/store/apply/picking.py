"""Picks the first free item of a queue, and makes the Txn for it (`WriteRequest.pick`, ADR 20).

A member keeps the first free items of each long queue sorted, and updates them with each change of
an item or a claim. They are always what a pass over the queue would find. So they only save time,
and members need not agree on which queues they follow.
"""

from collections import OrderedDict
from collections.abc import Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Final, NamedTuple

from sortedcontainers import SortedList

from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.etcd.holders import is_holder, is_no_item
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.queue_keys import hiding_prefixes, nested_folder
from pykvd.common.levels import Level
from pykvd.common.status import HOLDER_IN_QUEUE
from pykvd.common.steps import ITEM_BYTES, Work
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.apply.cluster_state import ClusterState
from pykvd.store.apply.validate import is_read_only
from pykvd.store.auth.identity import Identity
from pykvd.store.auth.store import AuthStore
from pykvd.store.mvcc.index import ids_of
from pykvd.store.mvcc.operations import DeleteOp, Op, PutOp, RangeOp, TxnOp
from pykvd.store.mvcc.record import MAIN_SHIFT, parse
from pykvd.store.mvcc.store import Store

OPERATIONS_MAX: Final = 4
DELETIONS_MAX: Final = 8
#: To find a work queue's next free item, a member first scans this many of its keys. Only if that
#: is not enough does it start to keep the queue's free items sorted in memory.
SHORT = 16
#: This many leading keys of a priority queue are checked for being a lock's key, which must not be
#: taken as an item. The first key alone is not enough, because other requests in flight may take
#: many items first.
LOOKAHEAD: Final = 128
#: A queue's *weight* estimates the memory that a member uses to keep its free items sorted. The
#: weight is QUEUE_WEIGHT plus one for each of these: an item, a byte of the items' prefix or of the
#: claims' prefix, and a prefix under which a key, such as a claim, can make an item unavailable.
QUEUE_WEIGHT = 64
#: Limits the memory of the queues that are kept sorted: their total weight (about one per item) is
#: at most WEIGHT_MIN plus this factor times the number of keys in the store.
WEIGHT_FACTOR = 4
WEIGHT_MIN = 1 << 16
#: At most this many sorted queues may share a prefix, because each of them slows down every write
#: under that prefix.
SHARING_MAX: Final = 8
#: A request for a queue's next item looks for two free items: the one to take, and another that
#: tells the worker whether more work is waiting.
_WANTED: Final = 2

#: A queue item as (sort position, key). The position is the key's mod_revision, or 0 in a queue
#: that is ordered by key.
_Item = tuple[int, bytes]


def is_template(request: TxnOp) -> bool:
    """Return whether a Txn is a valid template for taking the next item of a work queue.

    A template without a write only peeks.
    """
    absent = (rpc.Compare.CREATE, rpc.Compare.EQUAL, 0)
    reads = [op for op in request.success if isinstance(op, RangeOp)]
    return (
        request.single_keys
        and not request.failure
        and 0 < len(request.success) <= OPERATIONS_MAX
        and not any(op.options or op.revision for op in reads)
        and [(each.target, each.result, each.number) for each in request.compare] in ([], [absent])
    )


def split(request: TxnOp, deletions: int) -> tuple[TxnOp, TxnOp]:
    """Split a Txn into its template and its guarded deletions (`WriteRequest.deletions`)."""
    single_keys = request.single_keys
    return (
        TxnOp(request.compare[:1], request.success[:-deletions], request.failure, single_keys),
        TxnOp(request.compare[1:], request.success[-deletions:], [], single_keys),
    )


def is_template_with_deletions(request: TxnOp, deletions: int) -> bool:
    """Return whether a Txn is a template that writes, followed by valid guarded deletions."""
    template, guarded = split(request, deletions)
    return (
        is_template(template)
        and not is_read_only(template)
        and deletions <= DELETIONS_MAX
        and len(guarded.compare) <= OPERATIONS_MAX
        and all(isinstance(op, DeleteOp) for op in guarded.success)
    )


def check_permissions(auth: AuthStore, caller: Identity | None, template: TxnOp) -> None:
    """Raise unless the caller may access the whole prefixes that taking a queue item may touch.

    Checking whole prefixes ensures that a refusal reveals nothing about their keys.
    """
    for prefix in [_prefix(template.success[0]), *(each.key for each in template.compare)]:
        auth.check_read(caller, prefix, prefix_end(prefix))
    for op in template.success:
        check = auth.check_read if isinstance(op, RangeOp) else auth.check_write
        check(caller, _prefix(op), prefix_end(_prefix(op)))


class _Queue(NamedTuple):
    """Describes a queue: the prefixes of its items and of their claims, and the items' order."""

    prefix: bytes
    claims: bytes
    by_key: bool
    #: From level 6 on, the prefixes of the queue's claims and delays in all namespaces.
    hiding: tuple[bytes, ...]
    #: Whether a queue item counts as taken only if its claim, the key that a worker writes to take
    #: it, has a lease. An imported claim has no lease, so it would never expire and would hide its
    #: item for ever.
    needs_lease: bool

    def item(self, store: Store, key: bytes) -> _Item | None:
        """Return the queue item with this key, or None if it is missing or already claimed."""
        revision = store.index.mod_revision(key)
        taken = store.lease_of if self.needs_lease else store.index.live
        name = key[len(self.prefix) :]
        if not revision or (self.claims and self.claims + name in taken):
            return None
        if self.hiding and (nested_folder(name) or self._is_hidden(store, key, name)):
            return None
        return 0 if self.by_key else revision, key

    def _is_hidden(self, store: Store, key: bytes, name: bytes) -> bool:
        found = store.index.find(key)
        assert found is not None
        _, created, _ = found
        for prefix in self.hiding:
            hiding = prefix + name
            # A claim or delay that is older than the item was left by an earlier item of that key.
            if hiding in store.lease_of and store.index.mod_revision(hiding) >= created:
                return True
        return False

    @property
    def prefixes(self) -> set[bytes]:
        """The prefixes of all keys that decide which items are free."""
        return {self.prefix, self.claims, *self.hiding} - {b""}

    def lower_bound(self, store: Store, keys: list[bytes]) -> _Item:
        """Return a queue position that none of `keys` precedes; they must be live and ascend."""
        if self.by_key:
            return 0, keys[0]
        return min(ids_of(map(store.index.live.__getitem__, keys))) >> MAIN_SHIFT, keys[0]


class _FreeItems:
    """Keeps a work queue's unclaimed items sorted, as far as needed to find the first ones.

    All writes wait for a pick, so only the pages that a pick needs are sorted.

    Invariant: a free item is in `_sorted`, in a page of `_unsorted` and not before that page's
    bound, or in the range `_unread`.
    """

    def __init__(self, store: Store, queue: _Queue) -> None:
        self._store = store
        self.queue = queue
        self._sorted: SortedList[_Item] = SortedList()
        #: Batches of the queue's keys that are not sorted yet, as a heap ordered by the earliest
        #: queue position that each batch may contain.
        self._unsorted: list[tuple[_Item, list[bytes]]] = []
        self._by_key: dict[bytes, _Item] = {}
        #: The keys under the queue's prefix that look like free items, but belong to locks or
        #: similar recipes. The set is complete once `read` has finished.
        self.holders: set[bytes] = set()
        self._unread: tuple[bytes, bytes] | None = queue.prefix, prefix_end(queue.prefix)
        self.weight = 0
        #: How many of this queue's keys (its items, and workers' claims on them) have changed since
        #: a worker last asked for an item.
        self.changes = 0

    def update(self, key: bytes) -> None:
        if old := self._by_key.pop(key, None):
            self._sorted.remove(old)
            self.holders.discard(key)
        if new := self.queue.item(self._store, key):
            self._by_key[key] = new
            self._sorted.add(new)
            if is_holder(key, self._store.lease_of.get(key, 0)):
                self.holders.add(key)

    def read(self) -> Work[None]:
        store = self._store
        lookup_bytes = len(self.queue.claims) + sum(map(len, self.queue.hiding))
        step = 1 + store.step // (2 + lookup_bytes // ITEM_BYTES)
        while self._unread:
            keys, self._unread = store.index.first_keys(*self._unread, step)
            if keys:
                heappush(self._unsorted, (self.queue.lower_bound(store, keys), keys))
            for key in store.lease_of.keys() & keys:
                if is_holder(key, store.lease_of[key]):
                    self.update(key)
            if self._unread:
                yield

    def first(self) -> Work[list[_Item]]:
        yield from self.read()
        while self._needs_page():
            _, keys = heappop(self._unsorted)
            for key in keys:
                self.update(key)
            if self._needs_page():
                yield
        return list(islice(self._sorted, _WANTED))

    def _needs_page(self) -> bool:
        if not self._unsorted:
            return False
        bound, _ = self._unsorted[0]
        return len(self._sorted) < _WANTED or bound < self._sorted[_WANTED - 1]


class Picker:
    """Finds the first free item of a queue, and builds the transaction that takes the item.

    If anything writes between the steps of `pick`, the item is only a hint.
    """

    def __init__(self, store: Store, cluster: ClusterState) -> None:
        self._store = store
        self._cluster = cluster
        #: The queues whose free items are kept sorted, with the most recently used queue last.
        self._followed: OrderedDict[_Queue, _FreeItems] = OrderedDict()
        self._weight = 0
        #: The queues that are kept sorted, indexed by the key prefixes of their items and of
        #: workers' claims on the items; `_lengths` has the lengths of those prefixes.
        self._by_prefix: dict[bytes, tuple[_FreeItems, ...]] = {}
        self._lengths: set[int] = set()
        self._changing: Sequence[bytes] = ()

    def forget(self) -> None:
        """Drop the sorted items of all queues, because the store was replaced."""
        self._followed.clear()
        self._by_prefix.clear()
        self._weight = 0
        self._listen()

    @property
    def decides_conflicts(self) -> bool:
        """Whether picks spare the keys of locks, of nested queues and of other namespaces."""
        return self._cluster.level >= Level.V0_15

    def pick(self, template: TxnOp, order: int) -> Work[TxnOp]:
        """Return the Txn that takes a queue's first free item; an empty Txn if none is free.

        Raises RpcError if the Txn would change the key of a lock or similar recipe.
        """
        queue = self._queue(template, order)
        prefix = queue.prefix
        free = [key for _, key in (yield from self._first(queue))]
        if free and self.decides_conflicts and not is_read_only(template):
            self._refuse_holder(free[0])
        ops = [_completed(op, key[len(prefix) :]) for key in free[:1] for op in template.success]
        for key in free[1:]:
            counting = rpc.RangeRequest(key=key, count_only=True)
            ops.append(RangeOp(key, 0, serializable=False, options=counting))
        return TxnOp([], ops, [], single_keys=True)

    def is_free(self, prefix: bytes, key: bytes) -> bool:
        """Whether a key is an item of the queue below `prefix` that no claim or delay hides."""
        queue = _Queue(prefix, b"", by_key=True, hiding=hiding_prefixes(prefix), needs_lease=True)
        return queue.item(self._store, key) is not None

    def _refuse_holder(self, key: bytes) -> None:
        lease = self._store.lease_of.get(key, 0)
        stored = self._store.get(key) if is_holder(key, lease) else None
        if stored and is_no_item(key, lease, parse(stored).value):
            raise RpcError(Code.FAILED_PRECONDITION, HOLDER_IN_QUEUE)

    def sees_holder(self, template: TxnOp, order: int) -> Work[bool]:
        """Whether taking a queue's next item now could take the key of a lock or similar recipe."""
        lease_of = self._store.lease_of
        index = self._store.index
        if not lease_of or self.decides_conflicts:
            return False
        self._catch_up()
        queue = self._queue(template, order)
        end = prefix_end(queue.prefix)
        count = index.count(queue.prefix, end)
        if count <= SHORT or (queue.by_key and queue not in self._followed):
            leased = lease_of.keys() & islice(index.keys(queue.prefix, end), LOOKAHEAD)
            return any(is_holder(key, lease_of[key]) for key in leased)
        items = self._follow(queue, count)
        yield from items.read()
        return bool(items.holders)

    def _queue(self, template: TxnOp, order: int) -> _Queue:
        prefix = _prefix(template.success[0])
        return _Queue(
            prefix=prefix,
            claims=template.compare[0].key if template.compare else b"",
            hiding=hiding_prefixes(prefix) if self.decides_conflicts else (),
            by_key=order == WriteRequest.BY_KEY,
            needs_lease=self._cluster.level >= Level.V0_7,
        )

    def _first(self, queue: _Queue) -> Work[list[_Item]]:
        self._catch_up()
        store = self._store
        count = store.index.count(queue.prefix, prefix_end(queue.prefix))
        if count <= SHORT:
            self._drop(queue)
        if queue not in self._followed:
            keys = islice(store.index.keys(queue.prefix, prefix_end(queue.prefix)), SHORT)
            in_order = keys if queue.by_key else sorted(keys, key=store.index.mod_revision)
            free = list(islice(filter(None, (queue.item(store, key) for key in in_order)), _WANTED))
            if count <= SHORT or (queue.by_key and len(free) >= _WANTED):
                return free
        return (yield from self._follow(queue, count).first())

    def _follow(self, queue: _Queue, count: int) -> _FreeItems:
        items = self._followed.get(queue) or self._add(queue)
        self._followed.move_to_end(queue)
        weight = QUEUE_WEIGHT + count + len(queue.prefix) + len(queue.claims) + len(queue.hiding)
        self._weight += weight - items.weight
        items.weight = weight
        items.changes = 0
        while self._weight > WEIGHT_MIN + WEIGHT_FACTOR * len(self._store.index.live):
            self._drop(next(iter(self._followed)))
        return items

    def _add(self, queue: _Queue) -> _FreeItems:
        items = self._followed[queue] = _FreeItems(self._store, queue)
        for prefix in queue.prefixes:
            sharing = self._by_prefix[prefix] = (*self._by_prefix.get(prefix, ()), items)
            if len(sharing) > SHARING_MAX:
                self._drop(sharing[0].queue)
        self._listen()
        return items

    def _drop(self, queue: _Queue) -> None:
        if items := self._followed.pop(queue, None):
            self._weight -= items.weight
            for prefix in queue.prefixes:
                if others := tuple(x for x in self._by_prefix.pop(prefix) if x is not items):
                    self._by_prefix[prefix] = others
            self._listen()

    def _listen(self) -> None:
        self._lengths = set(map(len, self._by_prefix))
        self._store.set_hook(self._catch_up, on=bool(self._followed))

    def _catch_up(self, changing: Sequence[bytes] = (), *_: object) -> None:
        """Update the sorted queues for the keys that changed last; note those that change next."""
        keys, self._changing = self._changing, changing
        for length in self._lengths:
            for key in keys:
                for items in self._by_prefix.get(key[:length], ()):
                    items.update(items.queue.prefix + key[length:])
                    items.changes += 1
                    # The queue changes often but no worker picks from it. Stop keeping it sorted: a
                    # later scan is cheaper than these updates.
                    if items.changes > 2 * items.weight:
                        self._drop(items.queue)


def _prefix(op: Op) -> bytes:
    assert isinstance(op, (RangeOp, PutOp, DeleteOp))
    return op.key


def _completed(op: Op, name: bytes) -> Op:
    key = _prefix(op) + name
    if isinstance(op, PutOp):
        return PutOp(key, op.value, op.lease, op.prev_kv, op.ignore_value, op.ignore_lease)
    if isinstance(op, DeleteOp):
        return DeleteOp(key, b"", op.prev_kv)
    return RangeOp(key, 0, serializable=False, options=None)
