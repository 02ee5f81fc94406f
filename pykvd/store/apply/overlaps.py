"""Finds keys that a transaction would put twice, or put and delete.

Most transactions write each key once, which one pass shows. In the others, keys are sorted and
searched, never compared in pairs, and the keys of a nested transaction are merged with those of its
parent, the smaller set into the larger. So the work grows only a little faster than the number of
operations, however they are nested.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

from sortedcontainers import SortedSet

from pykvd.common.etcd.errors import Failure
from pykvd.common.steps import STEP, Budget, Work, finish
from pykvd.store.mvcc.operations import DeleteOp, Op, PutOp, TxnOp

#: The fixed cost of checking one transaction branch, in addition to its operations. It counts
#: against the `Budget` of work after which the check lets the event loop run.
_BRANCH: Final = 16


def check_overlaps(ops: list[Op], single_keys: bool) -> None:
    """Refuse a key that one branch of a transaction puts twice, or puts and deletes.

    Ranges are taken literally, as etcd takes them: a range_end of one zero byte covers nothing
    here, and a nested deletion does not clash with a put of an earlier sibling. `single_keys` is
    the attribute of the transaction.
    """
    if single_keys:
        _check_single_keys(ops)
    elif ops and not _is_plainly_distinct(ops):
        finish(_touched_by(ops, Budget(STEP)))


def overlaps_in_steps(ops: list[Op], budget: Budget) -> Work[None]:
    """Refuse a key that a transaction branch puts twice, or puts and deletes; works in steps."""
    if not _is_plainly_distinct(ops):
        yield
        yield from _touched_by(ops, budget)


def _is_plainly_distinct(ops: list[Op]) -> bool:
    """Whether one pass proves that no key that is put is also put or deleted elsewhere in `ops`.

    Nested transactions count too. False only means that the full check is needed.
    """
    puts: list[bytes] = []
    deleted: list[bytes] = []
    deletes_range = False
    branches = [ops]
    while branches:
        for op in branches.pop():
            if isinstance(op, PutOp):
                puts.append(op.key)
            elif isinstance(op, DeleteOp):
                deleted.append(op.key)
                deletes_range |= bool(op.range_end)
            elif isinstance(op, TxnOp):
                branches += op.success, op.failure
    if deletes_range:
        return not puts
    distinct = set(puts)
    return len(distinct) == len(puts) and distinct.isdisjoint(deleted)


def _check_single_keys(ops: list[Op]) -> None:
    puts: set[bytes] = set()
    for op in ops:
        if isinstance(op, PutOp):
            if op.key in puts:
                raise Failure.DUPLICATE_KEY.error()
            puts.add(op.key)
    for op in ops:
        if isinstance(op, DeleteOp) and op.key in puts:
            raise Failure.DUPLICATE_KEY.error()


class _Ranges:
    """A union of key ranges; `bounds` are the start and end of each, ascending."""

    __slots__ = ("bounds",)

    def __init__(self) -> None:
        self.bounds: list[bytes] = []

    def add(self, start: bytes, end: bytes) -> None:
        """Add the range `[start, end)`."""
        if start >= end:
            return
        bounds = self.bounds
        first = bisect_left(bounds, start)
        last = bisect_right(bounds, end)
        # `bounds` alternates between starts and ends of ranges; replace those that the new range
        # covers. If the new start or end falls at an odd position, it lies inside an existing
        # range, so keep that range's bound instead.
        new_bounds: list[bytes] = []
        if first % 2 == 0:
            new_bounds.append(start)
        if last % 2 == 0:
            new_bounds.append(end)
        bounds[first:last] = new_bounds

    def contain(self, key: bytes) -> bool:
        """Return whether a key is in one of the ranges."""
        return bool(bisect_right(self.bounds, key) & 1)

    def pairs(self) -> Iterable[tuple[bytes, bytes]]:
        """Start and end of each range."""
        return zip(self.bounds[::2], self.bounds[1::2], strict=True)


class _Touched:
    """The keys that a list of operations puts, and those that it deletes."""

    __slots__ = ("deletes", "puts")

    def __init__(self) -> None:
        self.puts: SortedSet[bytes] = SortedSet()
        self.deletes = _Ranges()

    def check(self, other: "_Touched") -> None:
        """Refuse keys that both sets of operations put, or that one puts and the other deletes."""
        few, many = sorted((self.puts, other.puts), key=len)
        if any(key in many for key in few) or self._deletes_any(other.puts):
            raise Failure.DUPLICATE_KEY.error()

    def _deletes_any(self, puts: "SortedSet[bytes]") -> bool:
        if len(puts) < len(self.deletes.bounds):
            return any(self.deletes.contain(key) for key in puts)
        return any(
            puts.bisect_left(start) < puts.bisect_left(end) for start, end in self.deletes.pairs()
        )

    def merge(self, other: "_Touched") -> None:
        """Merge the keys of `other` into this one; `other` must not be used afterwards."""
        if len(self.puts) < len(other.puts):
            self.puts, other.puts = other.puts, self.puts
        self.puts.update(other.puts)
        if len(self.deletes.bounds) < len(other.deletes.bounds):
            self.deletes, other.deletes = other.deletes, self.deletes
        for start, end in other.deletes.pairs():
            self.deletes.add(start, end)


def _touched_by(ops: list[Op], budget: Budget) -> Work[_Touched]:
    touched = _Touched()
    own = _Touched()
    nested: list[TxnOp] = []
    count = 0
    for op in ops:
        if isinstance(op, PutOp):
            own.puts.add(op.key)
            count += 1
        elif isinstance(op, DeleteOp):
            touched.deletes.add(op.key, op.range_end or op.key + b"\0")
        elif isinstance(op, TxnOp):
            nested.append(op)
    if len(own.puts) < count:
        raise Failure.DUPLICATE_KEY.error()
    for request in nested:
        success = yield from _touched_by(request.success, budget)
        failure = yield from _touched_by(request.failure, budget)
        branches = success, failure
        # Only one branch of a nested transaction will run, so its two branches may touch the same
        # keys. Check both before merging either.
        for branch in branches:
            touched.check(branch)
        for branch in branches:
            touched.merge(branch)
    touched.check(own)
    touched.merge(own)
    if budget.spend(_BRANCH + 3 * len(ops) + len(touched.puts) // 4):
        yield
    return touched
