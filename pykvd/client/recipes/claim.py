"""Work on an item of a queue, which is delivered again if that fails; `queue` lists the keys.

An attempt is counted by the write that claims the item, so a worker's death counts too.
"""

from __future__ import annotations

import contextlib
import math
from functools import partial
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors, txn
from pykvd.client.inputs import arguments
from pykvd.client.recipes.items import Items
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import commit
from pykvd.client.runtime.log import logger
from pykvd.client.services import leases
from pykvd.client.services.cancellation import bounded
from pykvd.client.txn import Draft, delete, get, lease_of, mod_revision, put
from pykvd.client.values import PutResult, RangeResult
from pykvd.pb.writes_pb2 import WriteRequest

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.queue import BaseQueue
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue, TxnResult


class Claim(Generic[L]):
    """One item that stays in the queue, hidden from other claims, until it is done."""

    def __init__(
        self, queue: BaseQueue, session: Session[L], attempts: int | None, retry_delay: float
    ) -> None:
        self._queue = queue
        self._engine = queue.engine
        self.session = session
        self._attempts = 0 if attempts is None else arguments.integer("attempts", attempts, 1)
        self._delay = 0
        if retry_delay != 0:
            self._delay = math.ceil(arguments.seconds("retry_delay", retry_delay))
        self._item: KeyValue | None = None
        self._claim_key = self._count_key = b""
        self._lease_id = self._attempt = 0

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
        items = Items(self._engine, self._queue.prefix, self._queue.order, self._queue.claims)
        try:
            while self._item is None:
                done = yield from items.first(partial(self._claim, items, deadline), deadline)
                self._item = yield from self._accept(done, deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.session.give_up(failure, deadline)
            raise
        return self._item.value

    def end(self, *, done: bool) -> Plan[None]:
        """Delete the item if it is done; else leave it to others, or set it aside."""
        item, self._item = self._item, None
        try:
            if item is not None:
                yield from self._finish(item) if done else self._fail(item)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.session.give_up(failure, None)
            if done or not isinstance(failure, errors.EtcdError):  # else the block's error counts
                raise
        yield from self.session.end_quietly()

    def _claim(self, items: Items, deadline: float | None) -> Plan[TxnResult | None]:
        if self.session.lease is None:
            with contextlib.suppress(errors.Unimplemented):
                if (done := (yield from self._pick(items, deadline))) or not items.saw_copies:
                    return done
        if not (free := (yield from items.candidates(deadline))):
            return None
        self._lease_id = (yield from self.session.begin(deadline)).id
        return (yield from items.try_each(free, self._claiming, bounded(self._engine, deadline)))

    def _pick(self, items: Items, deadline: float | None) -> Plan[TxnResult | None]:
        self._lease_id = leases.new_id()
        template, fields = items.template(self._claiming), WriteRequest(pick=self._queue.order)
        answer = yield from self.session.begin_with(self._lease_id, template, fields, deadline)
        return items.picked(template, answer) if answer else None

    def _claiming(self, name: bytes) -> Draft:
        queue = self._queue
        draft = Draft()
        draft.then(get(queue.prefix + name), put(queue.claims + name, b"", lease=self._lease_id))
        if self._attempts:
            draft.then(put(queue.attempts + name, b"", prev_kv=True))
        return draft

    def _accept(self, done: TxnResult, deadline: float | None) -> Plan[KeyValue | None]:
        """The item that was claimed; None if it had to be given up again."""
        found, counted = done.responses[0], done.responses[-1]
        assert isinstance(found, RangeResult)
        assert isinstance(counted, PutResult)
        item, count = found[0], counted.previous
        name = item.key.removeprefix(self._queue.prefix)
        self._claim_key, self._count_key = self._queue.claims + name, self._queue.attempts + name
        self._attempt = count.version + 1 if count else 1
        if count and count.create_revision < item.mod_revision:
            # The count of an earlier item with this key, which a worker of another kind has done.
            yield from self._release(item, deadline, delete(self._count_key))
        elif 0 < self._attempts < self._attempt:
            yield from self._set_aside(item, deadline)
        else:
            return item
        yield from self.session.end_quietly(deadline)
        return None

    def _finish(self, item: KeyValue) -> Plan[None]:
        removal = delete(item.key), delete(self._count_key)
        if not (yield from self._release(item, None, *removal)):
            # The claim has expired, but the work is done.
            draft = Draft().when(mod_revision(item.key) == item.mod_revision)
            yield from commit(self._engine, draft.then(*removal), guarded=True)

    def _fail(self, item: KeyValue) -> Plan[None]:
        if self._attempt == self._attempts:
            yield from self._set_aside(item, None)
        elif self._delay:
            yield from self._postpone(item, self._delay, None)

    def _set_aside(self, item: KeyValue, deadline: float | None) -> Plan[None]:
        # With the revision, because a priority queue uses its keys again.
        name = b"%b/%d" % (item.key.removeprefix(self._queue.prefix), item.mod_revision)
        move = delete(item.key), delete(self._count_key), put(self._queue.aside + name, item.value)
        try:
            if (yield from self._release(item, deadline, *move)):
                logger().warning("set %r aside after attempt %d", item.key, self._attempts)
        except (errors.Unavailable, errors.ClientClosed):
            raise
        except (errors.EtcdError, ValueError) as refusal:  # it must not stop the queue
            logger().warning("cannot move %r to %r: %s", item.key, self._queue.aside, refusal)
            yield from self._postpone(item, max(self._delay, self.session.ttl), deadline)

    def _postpone(self, item: KeyValue, seconds: int, deadline: float | None) -> Plan[None]:
        """Leave the claim to a lease that nobody renews."""
        draft = self._if_ours(item).then(put(self._claim_key, b"", ttl=seconds))
        if (yield from txn.commit(self._engine, draft.request, bounded(self._engine, deadline))):
            self.session.emptied()

    def _release(self, item: KeyValue, deadline: float | None, *also: Operation) -> Plan[bool]:
        """Delete the claim and apply `also`; False if the item is no longer ours."""
        draft = self._if_ours(item).then(*also, delete(self._claim_key))
        done = yield from commit(self._engine, draft, bounded(self._engine, deadline), guarded=True)
        if done:
            self.session.emptied()
        return done.succeeded

    def _if_ours(self, item: KeyValue) -> Draft:
        is_same = mod_revision(item.key) == item.mod_revision
        return Draft().when(is_same, lease_of(self._claim_key) == self._lease_id)
