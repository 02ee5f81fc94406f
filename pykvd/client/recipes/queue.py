"""Queues of many writers and many readers: first in first out, and by priority.

`take` deletes an item and returns it: it is delivered once, or never if the caller dies at that
moment. A `Claim` hides an item under a lease and deletes it when the work is done: it is delivered
again if the worker dies. Claims are keys `__claims/<key of the item>`.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final, Generic

from pykvd.client import arguments, errors
from pykvd.client.cancellation import bounded, finished
from pykvd.client.recipes.keys import create_next, create_unique
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import commit, only, read, until_put
from pykvd.client.requests import range_request
from pykvd.client.txn import Draft, create_revision, delete, get, mod_revision, put
from pykvd.client.values import RangeResult

if TYPE_CHECKING:
    from pykvd.client.engine import Engine
    from pykvd.client.recipes.session import Session
    from pykvd.client.requests import SortBy
    from pykvd.client.steps import Plan
    from pykvd.client.values import KeyValue

MAX_PRIORITY: Final = 65_535
CLAIMS: Final = b"__claims/"
LOOK_PAUSE: Final = 1.0
"""Seconds between checks of the claims while all items are claimed."""
PAGE: Final = 16
"""Items that are read at once to find one without a claim; doubled while all have one."""


class Items:
    """The keys of a queue in the order in which they are taken."""

    def __init__(self, engine: Engine, prefix: bytes, order: SortBy) -> None:
        self.engine = engine
        self.prefix = prefix
        self.order = order

    def take(self, deadline: float | None) -> Plan[bytes]:
        """Remove the first item and return it, and wait for one if there is none.

        Raises:
            TimeoutError: none came by the deadline, or others were always faster.

        """
        first = range_request(self.prefix, prefix=True, sort_by=self.order, limit=1)
        while True:
            found = yield from read(self.engine, first, deadline)
            item = only(found)
            if item is None:
                item = yield from self.wait(found.revision + 1, deadline)
            if (yield from self._remove(item, deadline)):
                return item.value
            if deadline is not None and self.engine.clock() >= deadline:
                raise TimeoutError("no item in time: others were faster")

    def wait(self, revision: int, deadline: float | None) -> Plan[KeyValue]:
        """Wait for an item that is put at a revision or later; raises TimeoutError."""
        return until_put(
            self.engine, self.prefix, revision, deadline, "no item came in time", prefix=True
        )

    def _remove(self, item: KeyValue, deadline: float | None) -> Plan[bool]:
        """Delete an item; False if it is gone. If the caller gives up, the item is put back."""
        removed: list[bool] = []

        def remove() -> Plan[bool]:
            draft = Draft().when(mod_revision(item.key) == item.mod_revision)
            done = yield from commit(self.engine, draft.then(delete(item.key)))
            if done.succeeded:
                removed.append(True)
            return done.succeeded

        def give_back(timeout: float) -> Plan[None]:
            while removed:
                removed.pop()
                draft = Draft().when(create_revision(item.key) == 0)
                try:
                    yield from commit(self.engine, draft.then(put(item.key, item.value)), timeout)
                except errors.Unavailable as error:
                    # A second put could bring back what another client has taken after the first.
                    if not error.maybe_applied:
                        removed.append(True)
                    raise

        try:
            return (yield from finished(self.engine, remove(), give_back, deadline))
        except errors.EtcdError:
            raise
        except TimeoutError:
            raise TimeoutError("no item in time: the servers are slow") from None


class Queue:
    """First in, first out. Items are the values of `<name>/<time>`."""

    def __init__(self, engine: Engine, name: bytes) -> None:
        # With the slash, since etcd's recipe lets the queue `jobs` consume `jobs-config` too.
        self.items = Items(engine, name.removesuffix(b"/") + b"/", "mod_revision")
        self._engine = engine
        self._name = name

    def put(self, value: bytes) -> Plan[None]:
        """Add an item."""
        yield from create_unique(self._engine, self._name, value)


class PriorityQueue:
    """The smallest priority first; of equal ones the oldest.

    Items are the values of `<name>/<priority in five digits>/<number>`.
    """

    def __init__(self, engine: Engine, name: bytes) -> None:
        self._engine = engine
        self._prefix = name + b"/"
        self.items = Items(engine, self._prefix, "key")

    def put(self, value: bytes, priority: int) -> Plan[None]:
        """Add an item."""
        arguments.integer("priority", priority, 0, MAX_PRIORITY)
        yield from create_next(self._engine, self._prefix + b"%05d" % priority, value)


class Claim(Generic[L]):
    """One item that stays in the queue, hidden from other claims, until it is done."""

    def __init__(self, items: Items, session: Session[L]) -> None:
        self._items = items
        self._engine = items.engine
        self.session = session
        self._item: KeyValue | None = None

    @property
    def acquired(self) -> bool:
        """Whether it has an item."""
        return self._item is not None

    def abandon(self) -> Plan[None]:
        """Leave the item to others."""
        self._item = None
        yield from self.session.give_up(None, None)

    def begin(self, deadline: float | None) -> Plan[bytes]:
        """Claim the first item that is free, waiting for one; raises TimeoutError."""
        try:
            lease = yield from self.session.begin(deadline)
            while self._item is None:
                self._item = yield from self._claim(lease.id, deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.session.give_up(failure, deadline)
            raise
        return self._item.value

    def end(self, *, done: bool) -> Plan[None]:
        """Delete the item if it is done, else leave it to others."""
        item, self._item = self._item, None
        try:
            if done and item is not None:
                draft = Draft().when(mod_revision(item.key) == item.mod_revision)
                yield from commit(self._engine, draft.then(delete(item.key)), guarded=True)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.session.give_up(failure, None)
            raise
        yield from self.session.end_quietly()

    def _claim(self, lease_id: int, deadline: float | None) -> Plan[KeyValue | None]:
        """Try one item, or wait for a change if there is none to try."""
        item, revision = yield from self._find(deadline)
        if item is None:
            now = self._engine.clock()
            look = now + LOOK_PAUSE
            if deadline is not None and now >= deadline:
                raise TimeoutError("no item came in time that others do not work on")
            with contextlib.suppress(TimeoutError):
                yield from self._items.wait(
                    revision + 1, look if deadline is None else min(look, deadline)
                )
            return None
        claim = CLAIMS + item.key
        draft = Draft().when(
            mod_revision(item.key) == item.mod_revision, create_revision(claim) == 0
        )
        draft.then(put(claim, b"", lease=lease_id))
        timeout = bounded(self._engine, deadline)
        return item if (yield from commit(self._engine, draft, timeout)) else None

    def _find(self, deadline: float | None) -> Plan[tuple[KeyValue | None, int]]:
        """Return the first unclaimed item, and the revision of that read."""
        prefix, limit = self._items.prefix, PAGE
        while True:
            draft = Draft().then(
                get(CLAIMS + prefix, prefix=True, keys_only=True),
                get(prefix, prefix=True, sort_by=self._items.order, limit=limit),
            )
            done = yield from commit(
                self._engine, draft, bounded(self._engine, deadline), guarded=True
            )
            claims, items = done.responses
            assert isinstance(claims, RangeResult)
            assert isinstance(items, RangeResult)
            claimed = {claim.key for claim in claims}
            free = (item for item in items if CLAIMS + item.key not in claimed)
            item = next(free, None)
            if item is not None or not items.more:
                return item, done.revision
            limit *= 2
