"""Checks a write against the quotas before it changes anything.

A write counts as a whole, by its net effect. It exceeds a limit if it increases the use and leaves
it above the limit, so a write that shrinks a prefix passes however full that is.

Programs such as Kubernetes begin to delete an object with an update that grows it. So a write that
adds no key may take a little of the prefix's headroom (`PrefixQuota.headroom`). Claims and locks
must add keys before they can delete any, and get `PrefixQuota.spare_room`.
"""

from collections.abc import Iterable, Iterator

from sortedcontainers import SortedDict

from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.common.steps import Budget, Work
from pykvd.pb.kv_pb2 import Event
from pykvd.store.apply.quotas import LOOKUP_ITEMS, PrefixQuota, Quotas, key_growth
from pykvd.store.mvcc.operations import DeleteOp, Op, PutOp
from pykvd.store.mvcc.store import Store

#: A key range as (start, exclusive end); the end FROM_KEY means all keys from the start on.
_Range = tuple[bytes, bytes]


class QuotaCheck:
    """Checks writes against prefix quotas, and raises NO_SPACE unless the quota only warns."""

    def __init__(self, store: Store, quotas: Quotas) -> None:
        self._store = store
        self._quotas = quotas
        #: Whether the command in progress is exempt from all quotas.
        self.unmetered = False
        #: None unless the command in progress frees space and so may exceed a full quota by a
        #: margin, the spare room. Otherwise the number of keys that it may add on top of that
        #: margin (the argument of `PrefixQuota.spare_room`).
        self.spare: int | None = None

    def put(self, request: PutOp) -> None:
        """Raise NO_SPACE if a Put would exceed a quota."""
        key = request.key
        if not request.ignore_value and (covering := list(self._quotas.covering(key))):
            old = self._store.size_of(key)
            more_bytes = len(key) + len(request.value) - old
            more_keys = 0 if old else 1
            self._conclude(
                [each for each in covering if self._exceeds(each, more_bytes, more_keys)]
            )

    def operations(self, ops: Iterable[Op], budget: Budget) -> Work[None]:
        """Check the operations that a transaction will run, in their order."""
        if self.unmetered:
            return
        sizes: SortedDict[bytes, int] = SortedDict()
        deleted: list[_Range] = []
        for op in ops:
            if isinstance(op, PutOp) and not op.ignore_value:
                sizes[op.key] = len(op.key) + len(op.value)
            elif isinstance(op, DeleteOp):
                start = op.key
                end = op.range_end or op.key + b"\0"
                deleted.append((start, end))
                for key in list(sizes.irange(start, _bound(end), (True, False))):
                    del sizes[key]
            if budget.spend(1):
                yield
        yield from self._check(sizes, sorted(deleted), budget)

    def events(self, events: Iterable[Event], budget: Budget) -> Work[None]:
        """Raise NO_SPACE if the changes that a migration copies in would exceed a quota."""
        sizes: dict[bytes, int] = {}
        for event in events if self._quotas.by_prefix else ():
            key = event.kv.key
            sizes[key] = 0 if event.type == Event.DELETE else len(key) + len(event.kv.value)
            if budget.spend(1, sizes[key]):
                yield
        yield from self._check(sizes, [], budget)

    def _check(self, sizes: dict[bytes, int], deleted: list[_Range], budget: Budget) -> Work[None]:
        """Check a write that leaves keys at `sizes` (0: deleted) and deletes the ranges.

        For a key in one of the `deleted` ranges, an entry in `sizes` takes precedence.
        """
        growths: dict[PrefixQuota, tuple[int, int]] = {}
        for key, new in sizes.items():
            covering = list(self._quotas.covering(key))
            old = self._store.size_of(key) if covering else 0
            for quota in covering:
                size, keys = growths.get(quota, (0, 0))
                growths[quota] = size + new - old, keys + key_growth(old, new)
            if budget.spend(LOOKUP_ITEMS, old):
                yield
        exceeded = []
        for quota, growth in growths.items():
            size, keys = growth
            # Subtract the space that the deleted ranges free. A range may be huge, so read only as
            # many keys as bring the write back within the quota.
            for key in self._keys_in(deleted, quota.prefix):
                if not self._exceeds(quota, size, keys):
                    break
                freed = 0 if key in sizes else self._store.size_of(key)
                if freed:
                    size -= freed
                    keys -= 1
                if budget.spend(LOOKUP_ITEMS, freed):
                    yield
            if self._exceeds(quota, size, keys):
                exceeded.append(quota)
        self._conclude(exceeded)

    def _exceeds(self, quota: PrefixQuota, size: int, keys: int) -> bool:
        """Whether adding `size` bytes and `keys` keys under a prefix would exceed its quota."""
        if quota.uncounted:
            return False
        if self.spare is not None:
            spare_bytes, spare_keys = quota.spare_room(self.spare)
        else:
            spare_bytes = quota.headroom if keys <= 0 and self._quotas.has_headroom else 0
            spare_keys = 0
        more_keys = min(keys, quota.used_keys + keys - quota.max_keys) if quota.max_keys else 0
        more_bytes = min(size, quota.used_bytes + size - quota.max_bytes) if quota.max_bytes else 0
        return more_keys > max(0, spare_keys) or more_bytes > max(0, spare_bytes)

    def _keys_in(self, ranges: list[_Range], prefix: bytes) -> Iterator[bytes]:
        """The live keys with a prefix in sorted ranges, which may overlap; each key once."""
        keys = self._store.index.keys
        reached = prefix
        last = _bound(prefix_end(prefix))
        for start, end in ranges:
            ends = [each for each in (_bound(end), last) if each is not None]
            yield from keys(max(start, reached), min(ends, default=FROM_KEY))
            if end == FROM_KEY:
                break
            reached = max(reached, end)

    def _conclude(self, exceeded: list[PrefixQuota]) -> None:
        refusing = [each for each in exceeded if not each.warn]
        for quota in refusing or exceeded:
            quota.exceeded += 1
            self._quotas.on_exceeded(quota)
        if refusing:
            raise Failure.NO_SPACE.error()


def _bound(end: bytes) -> bytes | None:
    return None if end == FROM_KEY else end
