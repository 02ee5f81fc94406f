"""Checks a write against the quotas before it changes anything.

A write counts as a whole, by its net effect. It exceeds a limit if it increases the use and leaves
it above the limit, so a write that shrinks a prefix passes however full that is.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from sortedcontainers import SortedDict

from pykvd.apply.quotas import PrefixQuota, Quotas
from pykvd.errors import Failure
from pykvd.keyrange import FROM_KEY, prefix_end
from pykvd.mvcc.operations import DeleteOp, Op, PutOp
from pykvd.mvcc.store import Store
from pykvd.pb.kv_pb2 import Event

#: Sizes of stored keys that are looked up in one step.
STEP_KEYS: Final = 200

#: A start and an exclusive end, which may be FROM_KEY.
_Range = tuple[bytes, bytes]


class QuotaCheck:
    """Each check raises NO_SPACE for a write beyond a quota that does not only warn."""

    def __init__(self, store: Store, quotas: Quotas) -> None:
        self._store = store
        self._quotas = quotas

    def value(self, key: bytes, value: bytes) -> None:
        """Check the write of one value."""
        if covering := list(self._quotas.covering(key)):
            old = self._store.size_of(key)
            growth = len(key) + len(value) - old, int(not old)
            self._conclude([each for each in covering if max(_excess(each, *growth)) > 0])

    def put(self, request: PutOp) -> None:
        """Check a Put."""
        if not request.ignore_value:
            self.value(request.key, request.value)

    def operations(self, ops: Iterable[Op]) -> Iterator[None]:
        """Check the operations that a transaction will run, in their order; yields after a step."""
        sizes: SortedDict[bytes, int] = SortedDict()
        deleted: list[_Range] = []
        for op in ops:
            if isinstance(op, PutOp) and not op.ignore_value:
                sizes[op.key] = len(op.key) + len(op.value)
            elif isinstance(op, DeleteOp):
                start, end = op.key, op.range_end or op.key + b"\0"
                deleted.append((start, end))
                for key in list(sizes.irange(start, _bound(end), (True, False))):
                    del sizes[key]
        return self._check(sizes, sorted(deleted))

    def events(self, events: Iterable[Event]) -> None:
        """Check the changes of a FILL."""
        if not self._quotas.by_prefix:
            return
        sizes = {
            each.kv.key: 0 if each.type == Event.DELETE else len(each.kv.key) + len(each.kv.value)
            for each in events
        }
        for _ in self._check(sizes, []):
            pass

    def _check(self, sizes: dict[bytes, int], deleted: list[_Range]) -> Iterator[None]:
        """`sizes` are those of keys after the write, 0 if deleted; others in `deleted` go."""
        growths: dict[PrefixQuota, tuple[int, int]] = {}
        for number, (key, new) in enumerate(sizes.items(), 1):
            if covering := list(self._quotas.covering(key)):
                old = self._store.size_of(key)
                for quota in covering:
                    size, keys = growths.get(quota, (0, 0))
                    growths[quota] = size + new - old, keys + bool(new) - bool(old)
            if not number % STEP_KEYS:
                yield
        exceeded = []
        for quota, growth in growths.items():
            size, keys = _excess(quota, *growth)
            # A deleted range may be huge: read only as much of it as makes up for the excess.
            for number, key in enumerate(self._keys_in(deleted, quota.prefix), 1):
                if max(size, keys) <= 0:
                    break
                if key not in sizes:
                    size, keys = size - self._store.size_of(key), keys - 1
                if not number % STEP_KEYS:
                    yield
            if max(size, keys) > 0:
                exceeded.append(quota)
        self._conclude(exceeded)

    def _keys_in(self, ranges: list[_Range], prefix: bytes) -> Iterator[bytes]:
        """The live keys with a prefix in sorted ranges, which may overlap; each key once."""
        keys, reached, last = self._store.index.keys, prefix, _bound(prefix_end(prefix))
        parts = []
        for start, end in ranges:
            ends = [each for each in (_bound(end), last) if each is not None]
            parts.append(keys(max(start, reached), min(ends, default=FROM_KEY)))
            if end == FROM_KEY:
                break
            reached = max(reached, end)
        return chain.from_iterable(parts)

    def _conclude(self, exceeded: list[PrefixQuota]) -> None:
        refusing = [each for each in exceeded if not each.warn]
        for quota in refusing or exceeded:
            quota.exceeded += 1
            self._quotas.on_exceeded(quota)
        if refusing:
            raise Failure.NO_SPACE.error()


def _excess(quota: PrefixQuota, size: int, keys: int) -> tuple[int, int]:
    """By how many bytes and keys a growth is too large; 0 or less where it fits."""
    if quota.uncounted:
        return 0, 0
    return (
        min(size, quota.used_bytes + size - quota.max_bytes) if quota.max_bytes else 0,
        min(keys, quota.used_keys + keys - quota.max_keys) if quota.max_keys else 0,
    )


def _bound(end: bytes) -> bytes | None:
    return None if end == FROM_KEY else end
