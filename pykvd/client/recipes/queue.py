"""Queues of many writers and many readers: first in first out, and by priority.

`take` deletes an item and returns it: it is delivered once, or never if the caller dies at that
moment. `claim.Claim` delivers it at least once. For the item `<queue>/<name>` there may be:

- `__claims/<queue>/<name>`, with a lease, while a worker has it or it is delayed;
- `__delays/<queue>/<name>`, with the same lease, while `put` delays it: `take` ignores claims;
- `__claims/<queue>/attempts/<name>`, whose version counts the attempts;
- `__claims/<queue>/returns/<name>`, whose version counts the attempts that were given back. It is
  subtracted from the other count, because a version cannot be lowered;
- `__failed/<queue>/<name>/<revision>` in its place, once it is set aside.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.inputs import arguments
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.items import Items
from pykvd.client.recipes.keys import (
    CLAIMS,
    DELAYS,
    create_next,
    create_unique,
    unique_key,
    whole_seconds,
)
from pykvd.client.recipes.waiting import commit_spare, read
from pykvd.client.runtime.log import logger
from pykvd.client.services.cancellation import GRACE, UNDO_TIMEOUT, finished
from pykvd.client.txn import Draft, delete, put
from pykvd.client.values import DeleteResult, KeyValue
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import TxnResult

MAX_PRIORITY: Final = 65_535


class BaseQueue:
    """What both kinds of queue do alike."""

    def __init__(self, engine: Engine, prefix: bytes, order: WriteRequest.Pick) -> None:
        self.engine = engine
        self.order = order
        self.prefix = prefix
        self.claims = CLAIMS + prefix
        self.attempts = self.claims + b"attempts/"
        self.returns = self.claims + b"returns/"
        self.aside = b"__failed/" + prefix

    def take(self, deadline: float | None, *, blocking: bool = True) -> Plan[bytes]:
        """Remove the first item and return it, and wait for one if there is none.

        Raises:
            TimeoutError: none came by the deadline, or others were always faster.

        """
        items = Items(self.engine, self.prefix, self.order, DELAYS + self.prefix, are_delays=True)
        return items.first(partial(self._take, items, deadline), deadline, blocking=blocking)

    def failed(self, limit: int) -> Plan[list[KeyValue]]:
        """The items that were set aside."""
        request = range_request(self.aside, prefix=True, limit=limit)
        return (yield from read(self.engine, request)).kvs

    def _name_of_failed(self, item: object) -> bytes:
        if not isinstance(item, KeyValue):
            raise TypeError(f"item: expected one of failed(), got {type(item).__name__}")
        if not item.key.startswith(self.aside):
            raise ValueError(f"item: {item.key!r} is not a failed item of this queue")
        return item.key.removeprefix(self.aside)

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
    """First in, first out. Items are the values of `<name>/<time>`."""

    def __init__(self, engine: Engine, name: bytes) -> None:
        # With the slash, since etcd's recipe lets the queue `jobs` consume `jobs-config` too.
        super().__init__(engine, name.removesuffix(b"/") + b"/", WriteRequest.BY_MOD_REVISION)
        self._name = name

    def put(self, value: bytes, delay: float = 0) -> Plan[bool]:
        """Add an item."""
        return create_unique(self.engine, self._name, value, None, whole_seconds("delay", delay))

    def put_back(self, item: KeyValue) -> Plan[bool]:
        """Move a failed item to the end; False if it is gone."""
        self._name_of_failed(item)
        return create_unique(self.engine, self._name, item.value, item)


class PriorityQueue(BaseQueue):
    """The smallest priority first; of equal ones the oldest.

    Items are the values of `<name>/<priority in five digits>/<number>`.
    """

    def __init__(self, engine: Engine, name: bytes) -> None:
        super().__init__(engine, name + b"/", WriteRequest.BY_KEY)

    def put(self, value: bytes, priority: int, delay: float = 0) -> Plan[bool]:
        """Add an item."""
        arguments.integer("priority", priority, 0, MAX_PRIORITY)
        prefix = self.prefix + b"%05d" % priority
        return create_next(self.engine, prefix, value, None, whole_seconds("delay", delay))

    def put_back(self, item: KeyValue) -> Plan[bool]:
        """Move a failed item behind those of its priority; False if it is gone."""
        priority = self._name_of_failed(item).partition(b"/")[0]
        return create_next(self.engine, self.prefix + priority, item.value, item)
