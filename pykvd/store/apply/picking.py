"""Picks the first free item of a queue, and makes the Txn for it (`WriteRequest.pick`, ADR 20).

To order items by mod_revision, a member keeps the *head* of each busy queue: its oldest keys,
sorted. Invariant: every live key that is not in the head sorts behind all that are, since a later
put has a higher revision. So a head only saves time, and members need not agree on it.
"""

from collections import OrderedDict, deque
from typing import Final

from pykvd.common.keyrange import prefix_end
from pykvd.common.steps import Budget, Work
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.store.auth.identity import Identity
from pykvd.store.auth.store import AuthStore
from pykvd.store.mvcc.operations import DeleteOp, Op, PutOp, RangeOp, TxnOp
from pykvd.store.mvcc.store import Store

OPERATIONS_MAX: Final = 4
#: Keys that one pass over a queue adds to its head.
HEAD_KEYS = 8192
#: The memory of all heads, in which a key counts as its length and _KEY_BYTES.
HEADS_BYTES = 32 << 20
_KEY_BYTES: Final = 128
#: The item, and one more to tell the worker whether to come again.
_WANTED: Final = 2

#: A mod_revision and its key.
_Item = tuple[int, bytes]


def is_template(request: TxnOp) -> bool:
    """Whether a Txn has the form that `pick` needs."""
    absent = (rpc.Compare.CREATE, rpc.Compare.EQUAL, 0)
    reads = [op for op in request.success if isinstance(op, RangeOp)]
    return (
        request.single_keys
        and not request.failure
        and len(reads) < len(request.success) <= OPERATIONS_MAX
        and not any(op.options or op.revision for op in reads)
        and [(each.target, each.result, each.number) for each in request.compare] in ([], [absent])
    )


def check_permissions(auth: AuthStore, caller: Identity | None, template: TxnOp) -> None:
    """Require the rights to whole prefixes, so that a refusal tells nothing about their keys."""
    for prefix in [_prefix(template.success[0]), *(each.key for each in template.compare)]:
        auth.check_read(caller, prefix, prefix_end(prefix))
    for op in template.success:
        check = auth.check_read if isinstance(op, RangeOp) else auth.check_write
        check(caller, _prefix(op), prefix_end(_prefix(op)))


class Picker:
    """Reads the store; nothing may write between the steps of `pick`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        #: Each head and its bytes, by prefix; the one that was used last is at the end.
        self._heads: OrderedDict[bytes, tuple[deque[_Item], int]] = OrderedDict()
        self._bytes = 0

    def forget(self) -> None:
        """Drop the heads, because keys may appear with old revisions."""
        self._heads.clear()
        self._bytes = 0

    def pick(self, template: TxnOp, order: int) -> Work[TxnOp]:
        """The Txn for the first free item; an empty one if there is none."""
        prefix = _prefix(template.success[0])
        claims = template.compare[0].key if template.compare else b""
        search = self._by_key if order == WriteRequest.BY_KEY else self._by_revision
        free = yield from search(prefix, claims, Budget(self._store.step))
        ops = [_completed(op, key[len(prefix) :]) for key in free[:1] for op in template.success]
        for key in free[1:]:
            ops.append(RangeOp(key, 0, False, rpc.RangeRequest(key=key, count_only=True)))  # noqa: PERF401
        return TxnOp([], ops, [], True)

    def _by_key(self, prefix: bytes, claims: bytes, budget: Budget) -> Work[list[bytes]]:
        index, free = self._store.index, []
        for key in index.keys(prefix, prefix_end(prefix)):
            if not (claims and claims + key[len(prefix) :] in index.live):
                free.append(key)
                if len(free) == _WANTED:
                    break
            if budget.spend(1, len(claims) + len(key)):
                yield
        return free

    def _by_revision(self, prefix: bytes, claims: bytes, budget: Budget) -> Work[list[bytes]]:
        index, free, passed = self._store.index, list[bytes](), list[_Item]()
        head, size = self._heads.pop(prefix, (deque(), 0))
        self._bytes -= size
        has_more, passed_bytes = True, 0
        while len(free) < _WANTED and (head or has_more):
            if not head:
                head += yield from self._oldest(prefix, passed[-1] if passed else (0, b""))
                has_more = len(head) == HEAD_KEYS
                size = passed_bytes + sum(len(key) + _KEY_BYTES for _, key in head)
                continue
            revision, key = item = head.popleft()
            if index.mod_revision(key) == revision:
                passed.append(item)
                passed_bytes += len(key) + _KEY_BYTES
                if not (claims and claims + key[len(prefix) :] in index.live):
                    free.append(key)
            if budget.spend(1, len(claims) + len(key)):
                yield
        head.extendleft(reversed(passed))
        self._keep(prefix, head, size)
        return free

    def _oldest(self, prefix: bytes, after: _Item) -> Work[list[_Item]]:
        """The next HEAD_KEYS items, by a pass over the whole queue."""
        index, found = self._store.index, list[_Item]()
        rest: tuple[bytes, bytes] | None = prefix, prefix_end(prefix)
        while rest:
            keys, rest = index.first_keys(*rest, self._store.step)
            revisions = list(map(index.mod_revision, keys))
            if len(found) < HEAD_KEYS or min(revisions) < found[-1][0]:
                found += [item for item in zip(revisions, keys, strict=True) if item > after]
                found.sort()
                del found[HEAD_KEYS:]
            if rest:
                yield
        return found

    def _keep(self, prefix: bytes, head: deque[_Item], size: int) -> None:
        if len(head) > _WANTED:
            self._heads[prefix] = head, size
            self._bytes += size
        while self._bytes > HEADS_BYTES:
            self._bytes -= self._heads.popitem(last=False)[1][1]


def _prefix(op: Op) -> bytes:
    assert isinstance(op, (RangeOp, PutOp, DeleteOp))
    return op.key


def _completed(op: Op, name: bytes) -> Op:
    key = _prefix(op) + name
    if isinstance(op, PutOp):
        return PutOp(key, op.value, op.lease, op.prev_kv, op.ignore_value, op.ignore_lease)
    if isinstance(op, DeleteOp):
        return DeleteOp(key, b"", op.prev_kv)
    return RangeOp(key, 0, False, None)
