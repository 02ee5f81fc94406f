"""Queues of many writers and many readers: first in first out, and by priority.

`take` deletes an item and returns it: it is delivered once, or never if the caller dies at that
moment. `claim.Claim` delivers it at least once. For the item `<queue>/<name>` there may be:

- `__claims/<queue>/<name>`, with a lease, while a worker has it or it is delayed;
- `__delays/<queue>/<name>`, with the same lease, while `put` delays it: `take` ignores claims;
- `__claims/<queue>/attempts/<name>`, whose version counts the attempts;
- `__claims/<queue>/returns/<name>`, whose version counts the attempts that were given back. It is
  subtracted from the other count, because a version cannot be lowered. Failures of claims without
  `attempts` raise both its version and its value;
- `__failed/<queue>/<name>/<revision>` in its place, once it is set aside.

An item is the same as long as its create revision is, so a job may write to its key.
"""

from __future__ import annotations

import contextlib
import math
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.inputs import arguments
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.items import Items
from pykvd.client.recipes.keys import new_keys, next_number, unique_key
from pykvd.client.recipes.waiting import commit, commit_spare, read
from pykvd.client.runtime.log import logger
from pykvd.client.services import expiring
from pykvd.client.services.cancellation import GRACE, UNDO_TIMEOUT, finished
from pykvd.client.txn import Draft, delete, put, txn_result, version
from pykvd.client.values import DeleteResult, KeyValue
from pykvd.common.hints import with_hint
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation
    from pykvd.client.values import TxnResult
    from pykvd.common.clocks import Duration

T = TypeVar("T")

MAX_PRIORITY: Final = 65_535


def whole_seconds(field: str, delay: Duration) -> int:
    """The time to live of the lease that times a delay; 0 for none."""
    return 0 if delay in (0, timedelta()) else math.ceil(arguments.seconds(field, delay))


class BaseQueue:
    """What both kinds of queue do alike. A *lane* is the prefix of the items of one priority."""

    def __init__(self, engine: Engine, prefix: bytes, order: WriteRequest.Pick) -> None:
        self.engine = engine
        self.order = order
        self.prefix = prefix
        self.claims = b"__claims/" + prefix
        self.delays = b"__delays/" + prefix
        self.attempts = self.claims + b"attempts/"
        self.returns = self.claims + b"returns/"
        self.aside = b"__failed/" + prefix

    def explained(self, plan: Plan[T], *prefixes: bytes) -> Plan[T]:
        """Run a plan that uses the items and these prefixes, and name them all in a refusal."""
        try:
            return (yield from plan)
        except errors.PermissionDenied as error:
            error.args = (with_hint(error.message, self.remedy(*prefixes)),)
            raise

    def remedy(self, *prefixes: bytes) -> str:
        """Advice for a user who may not use the items or these prefixes."""
        outer = self.engine.namespace.prefix if self.engine.namespace else b""
        names = ", ".join(
            repr((outer + each).decode(errors="backslashreplace"))
            for each in (self.prefix, *prefixes)
        )
        return (
            f"this call uses the keys below {names}; a user with one prefix makes its queues from "
            "client.namespace(PREFIX), which keeps all their keys inside it"
        )

    def put(self, value: bytes, lane: bytes, delay: Duration) -> Plan[bytes]:
        """Add an item, and return its key."""
        seconds, deadline = whole_seconds("delay", delay), self.engine.deadline(None)
        (key,) = yield from self._next_keys(lane, 1, deadline)
        request, timeout = (
            Draft().then(*self._adding(key, value, seconds)).request,
            self.engine.left(deadline),
        )
        write = expiring.write(self.engine, methods.TXN, request, timeout, one_lease=True)
        hiding = (self.claims, self.delays) if seconds else ()
        txn_result(request, (yield from self.explained(write, *hiding)))
        return key

    def _next_keys(self, lane: bytes, many: int, deadline: float) -> Plan[list[bytes]]:
        """Keys for items that come after all those whose puts have returned."""
        if self.order != WriteRequest.BY_KEY:
            return new_keys(lane, many)
        least = yield from self.explained(next_number(self.engine, lane, deadline))
        return new_keys(lane, many, least, numbered=True)

    def _adding(self, key: bytes, value: bytes, delay: int) -> list[Operation]:
        """A delay hides the item from `get`, and as a claim from any release's `claim`."""
        name = key.removeprefix(self.prefix)
        hiding = (self.claims + name, self.delays + name) if delay else ()
        return [put(key, value), *(put(each, b"", ttl=delay) for each in hiding)]

    def take(self, deadline: float | None, *, blocking: bool = True) -> Plan[bytes]:
        """Remove the first item and return it, and wait for one if there is none.

        Raises:
            QueueEmpty: none came by the deadline, or others were always faster.

        """
        items = Items(self.engine, self.prefix, self.order, self.delays, are_delays=True)
        attempt = partial(self._take, items, deadline)
        return self.explained(items.first(attempt, deadline, blocking=blocking))

    def failed(self, limit: int) -> Plan[list[KeyValue]]:
        """The items that were set aside."""
        request = range_request(self.aside, prefix=True, limit=limit)
        return (yield from self.explained(read(self.engine, request), self.aside)).kvs

    def put_back(self, item: object) -> Plan[bool]:
        """Move a failed item behind those of its priority; False if it is gone."""
        if not isinstance(item, KeyValue):
            raise TypeError(f"item: expected one of failed(), got {type(item).__name__}")
        if not item.key.startswith(self.aside):
            raise ValueError(f"item: {item.key!r} is not a failed item of this queue")
        lane, deadline = self.prefix, self.engine.deadline(None)
        if self.order == WriteRequest.BY_KEY:
            lane += item.key.removeprefix(self.aside).partition(b"/")[0] + b"/"
        (key,) = yield from self._next_keys(lane, 1, deadline)
        draft = Draft().when(version(item.key) > 0).then(put(key, item.value), delete(item.key))
        move = commit(self.engine, draft, self.engine.left(deadline))
        return (yield from self.explained(move, self.aside)).succeeded

    def _take(self, items: Items, deadline: float | None) -> Plan[bytes | None]:
        with contextlib.suppress(errors.Unimplemented):
            value = yield from self._remove(items.pick(self._deleting, None), deadline)
            if value is not None or not items.saw_copies:
                return value
        if free := (yield from items.candidates(deadline)):
            return (yield from self._remove(items.try_each(free, self._deleting, None), deadline))
        return None

    def _deleting(self, name: bytes) -> Draft:
        return Draft().then(delete(self.prefix + name, prev_kv=True))

    def _remove(self, write: Plan[TxnResult | None], deadline: float | None) -> Plan[bytes | None]:
        """The item that a write deletes. If the caller gives up, the item is put back."""
        removed: list[KeyValue] = []

        def remove() -> Plan[bytes | None]:
            done = yield from write
            if done and isinstance(done.responses[0], DeleteResult):
                removed.extend(done.responses[0].previous)
            return removed[0].value if removed else None

        # A deadline makes the blocking client write in another thread, safe from interrupts.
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
            # Repeating the put could add the item twice, so this one attempt goes on after the
            # caller stops waiting.
            restoring, now = self._restore(removed.pop()), self.engine.clock()
            again = partial(self._give_back, removed)
            with contextlib.suppress(TimeoutError):
                yield from finished(self.engine, restoring, again, now + timeout - GRACE)

    def _restore(self, item: KeyValue) -> Plan[None]:
        """Add an item again that was removed for a caller who has left."""
        draft = Draft().then(put(unique_key(item.key, item.mod_revision), item.value))
        try:
            yield from commit_spare(self.engine, draft, UNDO_TIMEOUT)
        except errors.EtcdError as error:
            logger().warning("%r may be lost, as putting it back failed: %s", item.key, error)


class Queue(BaseQueue):
    """First in, first out. Items are the values of `<name>/<time><random>`."""

    def __init__(self, engine: Engine, name: bytes) -> None:
        # With the slash, since etcd's recipe lets the queue `jobs` consume `jobs-config` too.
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
