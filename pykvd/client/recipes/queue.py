"""Queues of many writers and many readers: first in first out, and by priority.

`take` deletes an item and returns it: it is delivered once, or never if the caller dies at that
moment. `claim.Claim` delivers it at least once. For the item `<queue>/<name>` there may be:

- `__claims/<queue>/<name>`, with a lease, while a worker has it or it is delayed. A delay is
  created together with the item, or has the value `DELAYED`;
- `__delays/<queue>/<name>`, with a lease, while `put` delays it;
- `__claims/<queue>/attempts/<name>`, whose version counts the attempts;
- `__claims/<queue>/returns/<name>`, whose version counts the attempts that were given back. It is
  subtracted from the other count, because a version cannot be lowered. Failures of claims without
  `attempts` raise both its version and its value;
- `__claims/<queue>/repeats/<name>`, whose value counts the claims in a row during which a new job
  was written to the item, under `on_rewrite="auto"`;
- `__failed/<queue>/<name>/<revision>` in its place, once it is set aside. `dead_letters` has the
  key with its error.
"""

from __future__ import annotations

import contextlib
import math
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs import arguments
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes import clearing, dead_letters
from pykvd.client.recipes.items import Items
from pykvd.client.recipes.keys import new_keys, next_number, unique_key
from pykvd.client.recipes.queue_names import RECORDS, NameChecks, is_no_item
from pykvd.client.recipes.spellings import Spellings
from pykvd.client.recipes.waiting import commit, commit_spare, pair_of, read
from pykvd.client.runtime.log import logger
from pykvd.client.services import batches, paging
from pykvd.client.services.cancellation import GRACE, UNDO_TIMEOUT, finished
from pykvd.client.services.recipe_keys import DELAYED
from pykvd.client.txn import Draft, delete, get, nested, put, version
from pykvd.client.values import DeadLetter, DeleteResult, KeyValue, QueueCounts, TxnResult
from pykvd.common.clocks import in_seconds
from pykvd.common.etcd.holders import may_be_holder
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED
from pykvd.common.hints import with_hint
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

T = TypeVar("T")

MAX_PRIORITY: Final = 65_535


def whole_seconds(field: str, delay: Duration) -> int:
    """The time to live of the lease that times a delay; 0 if the delay is over."""
    seconds = in_seconds(delay)
    if seconds == 0 or (isinstance(seconds, int | float) and seconds < 0):
        return 0
    return math.ceil(arguments.seconds(field, delay))


class BaseQueue:
    """The base of the FIFO queue and the priority queue.

    A *lane* is the prefix of the items of one priority.
    """

    def __init__(self, engine: Engine, prefix: bytes, order: WriteRequest.Pick) -> None:
        self.engine = engine
        self.order = order
        self.is_by_key = order == WriteRequest.BY_KEY
        self.prefix = prefix
        self.name = prefix[:-1]
        self.claims = CLAIMS + prefix
        self.delays = DELAYS + prefix
        self.attempts = self.claims + b"attempts/"
        self.returns = self.claims + b"returns/"
        self.repeats = self.claims + b"repeats/"
        self.aside = FAILED + prefix
        self.records = FAILED + self.name + RECORDS
        self.checks = NameChecks(engine, prefix)
        self.spellings = Spellings(engine, prefix)
        self.claim_templates: dict[bool, bytes] = {}
        """The serialized Txn of a claim, by whether it counts the attempt."""

    def explained(self, plan: Plan[T], *prefixes: bytes) -> Plan[T]:
        """Run `plan`; if it raises PermissionDenied, add the prefixes that the user needs."""
        try:
            return (yield from plan)
        except errors.PermissionDenied as error:
            error.args = (with_hint(error.message, self.remedy(*prefixes)),)
            raise

    def remedy(self, *prefixes: bytes) -> str:
        """Return advice for a user who lacks permission for the queue's items or `prefixes`."""
        outer = prefix_of(self.engine)
        names = ", ".join(quoted(outer + each) for each in (self.prefix, *prefixes))
        grants = ", ".join(quoted(outer + each) for each in (self.claims, self.delays, self.aside))
        return (
            f"this call uses the keys below {names}. A queue's user also needs readwrite on the "
            f"prefixes {grants}, which `pykvctl auth app` grants"
        )

    def next_keys(self, lane: bytes, many: int, deadline: float) -> Plan[list[bytes]]:
        """Return keys for new items that sort after all items whose puts have returned."""
        if not (self.is_by_key and many):
            return new_keys(lane, many)
        least = yield from self.explained(next_number(self.engine, lane, deadline))
        return new_keys(lane, many, least, numbered=True)

    def take(self, deadline: float | None, *, blocking: bool = True) -> Plan[bytes]:
        """Remove the first item and return it, and wait for one if there is none.

        Raises:
            QueueEmpty: none came by the deadline, or others were always faster.
            NameConflict: the first key is that of a lock or a similar recipe.

        """
        items = Items(self, is_claiming=False)
        attempt = partial(self._take, items, deadline)
        return self.explained(items.first(attempt, deadline, blocking=blocking))

    def failed(self, limit: int) -> Plan[list[DeadLetter]]:
        """Return the items that were set aside after their last attempt failed."""
        request = range_request(self.aside, prefix=True, limit=limit)
        items: list[KeyValue] = []
        while True:
            page = yield from self.explained(read(self.engine, request), self.aside)
            items += [each for each in page if not self.checks.is_nested(each.key, FAILED)]
            if not (page.more and page.kvs and len(items) < limit):
                return (yield from dead_letters.with_records(self, items[: limit or None]))
            paging.advance_page(request, page.kvs, max(limit, paging.FIRST_PAGE))

    def put_back(self, item: object) -> Plan[bool]:
        """Move a failed item behind those of its priority; False if it is gone."""
        if not isinstance(item, KeyValue):
            raise TypeError(f"item: expected one of failed(), got {type(item).__name__}")
        if not item.key.startswith(self.aside) or self.checks.is_nested(item.key, FAILED):
            raise ValueError(f"item: {item.key!r} is not a failed item of this queue")
        lane = self.prefix
        deadline = self.engine.deadline(None)
        if self.is_by_key:
            lane += item.key.removeprefix(self.aside).partition(b"/")[0] + b"/"
        (key,) = yield from self.next_keys(lane, 1, deadline)
        draft = Draft().when(version(item.key) > 0).then(put(key, item.value), delete(item.key))
        if isinstance(item, DeadLetter) and item.error is not None:
            draft.then(delete(dead_letters.record_key(self, item.key)))
        move = commit(self.engine, draft, self.engine.left(deadline))
        return (yield from self.explained(move, self.aside)).succeeded

    def cancel(self, key: bytes) -> Plan[bool]:
        """Delete an item with its claim, delay and counters.

        Returns whether the item existed and was not claimed.
        """
        if not key.startswith(self.prefix) or key == self.prefix:
            raise ValueError(f"key: {key!r} is not an item of this queue")
        yield from self.explained(self.checks.refuse_holders_at([key], None))
        name = key.removeprefix(self.prefix)
        failed = delete(self.aside + name + b"/0", self.aside + name + b"/:")
        draft = Draft().then(get(key, keys_only=True), get(self.claims + name))
        # Also delete `<key>/at-...`: if a `get` had removed this item and was then cancelled,
        # `_restore` has put the item back under such a key.
        draft.then(delete(key + b"/at-", prefix=True))
        draft.then(nested(Draft().when(version(key) == 0).then(failed)))
        owned = self.prefix, self.claims, self.delays, self.attempts, self.returns, self.repeats
        write = commit(self.engine, draft.then(*(delete(each + name) for each in owned)))
        done = yield from self.explained(write, self.claims, self.delays, self.aside)
        item, claim, restored, dropped = done.responses[:4]
        assert isinstance(restored, DeleteResult)
        assert isinstance(dropped, TxnResult)
        if any(isinstance(each, DeleteResult) and each.deleted for each in dropped.responses):
            yield from dead_letters.sweep(self)
        pair = pair_of(item)
        state = _state(pair.create_revision if pair else 0, pair_of(claim))
        return bool(restored.deleted) or state in ("waiting", "delayed")

    def clear(self) -> Plan[int]:
        """Delete all keys of the queue; returns the number of its items, with the failed ones."""
        deleting = clearing.clear(self.engine, self.prefix, self.checks)
        count = yield from self.explained(deleting, self.aside, self.claims, self.delays)
        yield from dead_letters.sweep(self)
        return count

    def counts(self) -> Plan[QueueCounts]:
        """The numbers of items in each state, at one revision."""
        deadline = self.engine.deadline(None)
        while True:
            try:
                return (yield from self.explained(self._counts(), self.claims, self.aside))
            # A compaction came between the reads, so count again.
            except errors.Compacted:
                if self.engine.clock() >= deadline:
                    raise errors.DeadlineExceeded(
                        "compactions have interrupted the count"
                    ) from None

    def _counts(self) -> Plan[QueueCounts]:
        draft = Draft().then(
            *(get(each, prefix=True, count_only=True) for each in (self.prefix, self.aside))
        )
        draft.then(get(self.claims, prefix=True))
        others = yield from self.spellings.others(None)
        revision, results, _, claims = yield from self.spellings.read(draft, others, None)
        items, failed, bookkeeping = results
        claims |= {each.key.removeprefix(self.claims): each for each in bookkeeping if each.lease}
        # A claim may outlive its item, so look up whether each claimed item still exists.
        by_key = {self.prefix + name: claim for name, claim in claims.items()}
        keys = sorted(key for key in by_key if not self.checks.is_nested(key))
        created = yield from batches.create_revisions(self.engine, keys, revision)
        states = [_state(created.get(key, 0), by_key[key]) for key in keys]
        claimed = states.count("claimed")
        delayed = states.count("delayed")
        queued = yield from self.without_nested(b"", items.count, revision)
        dead = yield from self.without_nested(FAILED, failed.count, revision)
        return QueueCounts(queued - claimed - delayed, claimed, delayed, dead)

    def without_nested(self, kind: bytes, count: int, revision: int) -> Plan[int]:
        """Subtract the nested queues' keys from the `count` of the items or failed items."""
        return count and count - (yield from self.checks.count_nested(kind, revision))

    def _take(self, items: Items, deadline: float | None) -> Plan[bytes | None]:
        item = yield from self._remove_first(items, deadline)
        if item is None:
            return None
        # Below level 6 a member's check for a lock's key misses those that it has not applied yet.
        if is_no_item(item):
            items.note_conflict()
            self.checks.refuse_holder(item, is_deleted=True)
        return item.value

    def _remove_first(self, items: Items, deadline: float | None) -> Plan[KeyValue | None]:
        if items.may_pick:
            try:
                item = yield from self._remove(self._pick(items), deadline)
                if item or not items.saw_copies:
                    return item
            except errors.Unimplemented:
                pass
            except errors.NameConflict as refusal:
                items.note_conflict()
                if refusal.maybe_applied:
                    raise
                if items.may_pick:
                    yield from items.name_holder(deadline)
                    return None
        if not (free := (yield from items.candidates(deadline))):
            return None
        yield from self.checks.refuse_holders_at([free[0].key], deadline)
        free[1:] = takewhile(lambda each: not may_be_holder(each.key), free[1:])
        return (yield from self._remove(items.try_each(free, self._deleting, None), deadline))

    def _pick(self, items: Items) -> Plan[TxnResult | None]:
        """Have the member delete the first item.

        Below level 6 that may be the item of a nested queue, which is then put back.
        """
        done = yield from items.pick(self._deleting, None)
        if (item := _removed(done)) and self.checks.skips(item.key):
            items.note_conflict()
            yield from self._restore(item, item.key)
            return None
        return done

    def _deleting(self, name: bytes) -> Draft:
        return Draft().then(delete(self.prefix + name, prev_kv=True))

    def _remove(
        self, write: Plan[TxnResult | None], deadline: float | None
    ) -> Plan[KeyValue | None]:
        """Run a write that deletes an item, and return the item.

        If the caller gives up, the item is put back.
        """
        removed: list[KeyValue] = []

        def remove() -> Plan[KeyValue | None]:
            if item := _removed((yield from write)):
                removed.append(item)
            return removed[0] if removed else None

        # Always set a deadline: with one, the blocking client makes the write in another thread,
        # where Ctrl-C cannot interrupt it.
        deadline = deadline or self.engine.deadline(None)
        give_back = partial(self._give_back, removed)
        try:
            return (yield from finished(self.engine, remove(), give_back, deadline))
        except errors.EtcdError:
            raise
        except TimeoutError:
            raise TimeoutError("no item in time: the servers are slow") from None

    def _give_back(self, removed: list[KeyValue], timeout: float) -> Plan[None]:
        if removed and timeout >= UNDO_TIMEOUT:
            yield from self._restore(removed.pop())
        elif removed:
            # Put the removed item back in a single attempt, which goes on after the caller stops
            # waiting: a retry could add the item twice.
            restoring = self._restore(removed.pop())
            now = self.engine.clock()
            again = partial(self._give_back, removed)
            with contextlib.suppress(TimeoutError):
                yield from finished(self.engine, restoring, again, now + timeout - GRACE)

    def _restore(self, item: KeyValue, key: bytes = b"") -> Plan[None]:
        """Put back a removed item that is not delivered, under `key` or else a new key."""
        draft = Draft().then(put(key or unique_key(item.key, item.mod_revision), item.value))
        try:
            yield from commit_spare(self.engine, draft, UNDO_TIMEOUT)
        except errors.EtcdError as error:
            logger().warning("%r may be lost, as putting it back failed: %s", item.key, error)


def _removed(done: TxnResult | None) -> KeyValue | None:
    """Return the item that a Txn has deleted, if any."""
    deletion = done.responses[0] if done else None
    return next(iter(deletion.previous), None) if isinstance(deletion, DeleteResult) else None


def _state(created: int, claim: KeyValue | None) -> str:
    """Return whether an item is "waiting", "claimed", "delayed" or "gone".

    `created` is the item's create revision, or 0 if there is no item.
    """
    # Ignore a claim that is older than its item: it was left by a deleted item of the same key.
    if not (created and claim and claim.lease) or claim.create_revision < created:
        return "waiting" if created else "gone"
    is_delay = claim.create_revision == created or claim.value == DELAYED
    return "delayed" if is_delay else "claimed"


class Queue(BaseQueue):
    """First in, first out. Items are the values of `<name>/<time><random>`."""

    def __init__(self, engine: Engine, name: bytes) -> None:
        # The prefix ends with a slash. Without it, as in etcd's recipe, the queue `jobs` would
        # consume `jobs-config` too.
        super().__init__(engine, name.removesuffix(b"/") + b"/", WriteRequest.BY_MOD_REVISION)


class PriorityQueue(BaseQueue):
    """The smallest priority first; of equal ones the oldest.

    Items are the values of `<name>/<priority in five digits>/<time><random>/<time>`.
    """

    def __init__(self, engine: Engine, name: bytes) -> None:
        super().__init__(engine, name + b"/", WriteRequest.BY_KEY)

    def lane(self, priority: int) -> bytes:
        """The prefix of the items with this priority; raises TypeError or ValueError."""
        return self.prefix + b"%05d/" % arguments.integer("priority", priority, 0, MAX_PRIORITY)
