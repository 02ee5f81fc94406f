"""Barriers: a simple one that is released explicitly, and a double one that counts clients."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.contender import ContenderKey, new_token
from pykvd.client.recipes.keys import timed_keys
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import blocks, commit, only, read, until_deleted, until_put
from pykvd.client.services.cancellation import bounded, finished, undo
from pykvd.client.txn import Draft, create_revision, delete, mod_revision, put

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue
    from pykvd.pb import rpc_pb2 as rpc


class Barrier:
    """Closed while its key exists."""

    def __init__(self, engine: Engine, name: bytes) -> None:
        self._engine = engine
        self._name = name
        self._made = 0
        """The revision at which `hold` closed it."""

    @property
    def acquired(self) -> bool:
        """Whether `hold` has closed it."""
        return bool(self._made)

    def hold(self) -> Plan[None]:
        """Close the barrier; raises KeyExists."""
        if not (yield from finished(self._engine, self._close(), self._reopen)):
            raise errors.KeyExists

    def abandon(self) -> Plan[None]:
        """Undo `hold`."""
        return undo(self._engine, self._reopen)

    def _close(self) -> Plan[bool]:
        draft = Draft().when(create_revision(self._name) == 0).then(put(self._name, b""))
        done = yield from commit(self._engine, draft)
        if done.succeeded:
            self._made = done.revision
        return done.succeeded

    def _reopen(self, timeout: float) -> Plan[None]:
        if self._made:
            draft = Draft().when(mod_revision(self._name) == self._made).then(delete(self._name))
            yield from commit(self._engine, draft, timeout, guarded=True)
            self._made = 0

    def release(self) -> Plan[None]:
        """Open the barrier."""
        found = only((yield from read(self._engine, range_request(self._name))))
        if found is not None:
            # A delayed copy of this request must not open a barrier that was closed again.
            same = mod_revision(self._name) == found.mod_revision
            draft = Draft().when(same).then(delete(self._name))
            yield from commit(self._engine, draft, guarded=True)

    def wait(self, deadline: float | None) -> Plan[None]:
        """Wait until it is open; raises TimeoutError."""
        found = yield from read(self._engine, range_request(self._name), deadline)
        if found.kvs:
            revision = found.revision + 1
            yield from until_deleted(
                self._engine,
                self._name,
                revision,
                deadline,
                f"the barrier was not opened in time: {blocks(self._name)}",
            )


class DoubleBarrier(Generic[L]):
    """Opens when `count` have entered, and again when all of them have left.

    Each client that has entered has a key `<name>/waiters/<time>`; `<name>/ready` says that all are
    there. They vanish with the leases of those who made them.
    """

    def __init__(self, name: bytes, count: int, session: Session[L]) -> None:
        self._engine = session.engine
        self.session = session
        self._name = name
        self._waiters = name + b"/waiters"
        self._ready = name + b"/ready"
        self._count = count
        self._entry: ContenderKey | None = None
        self._opens = False
        """Whether we entered last, so that our `ready` key releases the others."""

    @property
    def acquired(self) -> bool:
        """Whether it has entered, and not left since."""
        return self._entry is not None

    def enter(self, deadline: float | None) -> Plan[None]:
        """Enter and wait for the others.

        Raises:
            TooManyClients: `count` clients have entered already.
            TimeoutError: not all entered by the deadline; the caller has left again.

        """
        try:
            lease = yield from self.session.begin(deadline)
            self._entry = yield from self._come_in(lease.id, deadline)
            yield from self._wait_for_others(self._entry, lease.id, deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.abandon(failure, deadline)
            raise

    def leave(self, deadline: float | None) -> Plan[None]:
        """Leave, and wait until all others have left.

        Raises:
            TimeoutError: not all left by the deadline. The caller has left anyway, and may
                call it again to wait for the others.

        """
        try:
            yield from self._leave(deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.abandon(failure, deadline)
            raise
        self._entry = None
        yield from self.session.end_quietly(deadline)

    def _come_in(self, lease_id: int, deadline: float | None) -> Plan[ContenderKey]:
        if len((yield from self._entered(deadline))) >= self._count:
            raise errors.TooManyClients
        keys = timed_keys(self._waiters)
        while True:
            key = next(keys)
            shared = self.session.given
            entry = ContenderKey(
                self._engine, self._name, key, new_token(), lease_id, shared=shared
            )
            if (yield from entry.enter(deadline)) is not None:
                return entry

    def _wait_for_others(
        self, entry: ContenderKey, lease_id: int, deadline: float | None
    ) -> Plan[None]:
        entered = yield from self._entered(deadline)
        if len(entered) >= self._count:
            last = entered[self._count - 1].create_revision
            if entry.revision > last:
                raise errors.TooManyClients
            if entry.revision == last:
                self._opens = True
                opening = Draft().when(entry.exists())
                opening.then(put(self._ready, b"", lease=lease_id))
                timeout = bounded(self._engine, deadline)
                if not (yield from commit(self._engine, opening, timeout, guarded=True)):
                    raise errors.LeaseLost
                return
        missed = "not all others came in time"
        yield from until_put(self._engine, self._ready, entry.revision, deadline, missed)

    def _leave(self, deadline: float | None) -> Plan[None]:
        """Leave in etcd's order: the first to enter leaves last, and the others wait for it."""
        while True:
            waiters = yield from self._entered(deadline)
            if not waiters:
                return
            lowest = min(waiters, key=_by_revision)
            highest = max(waiters, key=_by_revision)
            entry, timeout = self._entry, bounded(self._engine, deadline)
            if entry is None or lowest.key != entry.key:
                if entry is not None:
                    yield from entry.leave(timeout)
                awaited = lowest
            elif len(waiters) == 1:
                yield from entry.leave(timeout, delete(self._ready))
                return
            else:
                awaited = highest
            yield from until_deleted(
                self._engine,
                awaited.key,
                awaited.mod_revision + 1,
                deadline,
                f"not all others left in time: {blocks(awaited.key)}",
            )

    def abandon(
        self, failure: BaseException | None = None, deadline: float | None = None
    ) -> Plan[None]:
        """Leave without waiting; for the arguments see `undo`."""
        entry, self._entry = self._entry, None
        if not self.session.given:
            yield from self.session.give_up(failure, deadline)
        elif entry is not None:
            also = [delete(self._ready)] if self._opens else []
            leave = partial(_leave_with, entry, also)
            yield from undo(self._engine, leave, failure, deadline)

    def _all(self) -> rpc.RangeRequest:
        return range_request(self._waiters, prefix=True, sort_by="create_revision")

    def _entered(self, deadline: float | None) -> Plan[list[KeyValue]]:
        found = yield from read(self._engine, self._all(), deadline)
        return [waiter for waiter in found if waiter.lease]


def _leave_with(entry: ContenderKey, also: list[Operation], timeout: float) -> Plan[None]:
    return entry.leave(timeout, *also)


def _by_revision(waiter: KeyValue) -> int:
    return waiter.mod_revision
