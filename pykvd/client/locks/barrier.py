"""Barriers: a simple one that is released explicitly, and a double one that counts clients."""

from __future__ import annotations

import contextlib
from functools import partial
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.core.misuse import quoted
from pykvd.client.inputs.arguments import INT64_MAX
from pykvd.client.inputs.requests import range_request, watch_request
from pykvd.client.locks.contender import ContenderKey, new_token
from pykvd.client.recipes.keys import new_keys
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import (
    blocks,
    commit,
    first_event,
    only,
    read,
    through_outages,
    until_deleted,
)
from pykvd.client.services.cancellation import bounded, finished, undo
from pykvd.client.txn import Draft, create_revision, delete, nested, put, value

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Operation
    from pykvd.client.values import Event, KeyValue, RangeResult


class Barrier:
    """A barrier that makes clients wait for as long as its key exists."""

    def __init__(self, engine: Engine, name: bytes) -> None:
        self._engine = engine
        self._name = name
        self._made = 0
        """The revision at which `hold` closed the barrier."""

    @property
    def acquired(self) -> bool:
        """Whether this object has closed the barrier with `hold`."""
        return bool(self._made)

    def hold(self) -> Plan[None]:
        """Close the barrier; raises KeyExists."""
        closing = finished(self._engine, self._close(), self._reopen, stays=lambda: self.acquired)
        if not (yield from closing):
            raise errors.KeyExists

    def abandon(self) -> Plan[None]:
        """Open the barrier again if this object's `hold` has closed it."""
        return undo(self._engine, self._reopen, stays=lambda: self.acquired)

    def _close(self) -> Plan[bool]:
        draft = Draft().when(create_revision(self._name) == 0).then(put(self._name, b""))
        done = yield from commit(self._engine, draft)
        if done.succeeded:
            self._made = done.revision
        return done.succeeded

    def _reopen(self, timeout: float) -> Plan[None]:
        if self._made:
            yield from commit(self._engine, self._opening(self._made), timeout, guarded=True)
            self._made = 0

    def release(self) -> Plan[None]:
        """Open the barrier; raises NameConflict if its key has a value."""
        found = only((yield from read(self._engine, range_request(self._name))))
        if found is not None and not found.value:
            draft = self._opening(found.create_revision)
            if (yield from commit(self._engine, draft, guarded=True)).succeeded:
                return
            found = only((yield from read(self._engine, range_request(self._name))))
        if found is not None and found.value:
            raise errors.NameConflict(f"{quoted(self._name)} has a value, so it is no barrier")

    def _opening(self, created: int) -> Draft:
        """Delete the key that the revision `created` has made, unless it has got a value.

        A delayed copy of this request must not open a barrier that was closed again.
        """
        is_barrier = (create_revision(self._name) == created, value(self._name) == b"")
        return Draft().when(*is_barrier).then(delete(self._name))

    def wait(self, deadline: float | None) -> Plan[None]:
        """Wait until the barrier is open; raises TimeoutError at the deadline."""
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
    """A barrier that opens when `count` clients have entered, and again when all have left.

    Each client that has entered has a key `<name>/waiters/<time>`; `<name>/ready` says that all are
    there. The keys vanish with the leases of the clients that made them.
    """

    def __init__(self, name: bytes, count: int, session: Session[L]) -> None:
        self._engine = session.engine
        self.session = session
        self._name = name
        self._waiters = name + b"/waiters/"
        self._ready = name + b"/ready"
        self._count = count
        self._entry: ContenderKey | None = None
        self._opens = False
        """Whether we entered last, so that our `ready` key releases the others."""
        self._opened = INT64_MAX
        """The revision that let us pass. Keys that are created later belong to the next round."""

    @property
    def acquired(self) -> bool:
        """Whether this client has entered the barrier, and not left since."""
        return self._entry is not None

    def enter(self, deadline: float | None) -> Plan[None]:
        """Enter and wait for the others.

        Raises:
            TooManyClients: `count` clients have entered already.
            NameConflict: `<name>/ready` has a value, so it is not the barrier's key.
            LeaseLost: the caller's key was deleted while it waited.
            TimeoutError: not all entered by the deadline; the caller has left again.

        """
        yield from self._refuse_data(deadline)
        try:
            lease = yield from self.session.begin(deadline)
            self._entry = yield from self._come_in(lease.id, deadline)
            self._opened = yield from self._wait_for_others(self._entry, lease.id, deadline)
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
        if len(_entered((yield from self._read(deadline)))) >= self._count:
            raise errors.TooManyClients
        while True:
            (key,) = new_keys(self._waiters, 1)
            shared = self.session.given_lease
            entry = ContenderKey(
                self._engine, self._name, key, new_token(), lease_id, shared=shared
            )
            if (yield from entry.enter(deadline)) is not None:
                return entry

    def _wait_for_others(
        self, entry: ContenderKey, lease_id: int, deadline: float | None
    ) -> Plan[int]:
        """Wait until `count` clients have entered; return the revision that opens the barrier."""
        entered = _entered((yield from self._read_through_outages(deadline)))
        if len(entered) >= self._count:
            last = entered[self._count - 1].create_revision
            if entry.revision > last:
                raise errors.TooManyClients
            if entry.revision == last:
                self._opens = True
                opening = partial(self._open, entry, lease_id, deadline)
                return (yield from through_outages(self._engine, opening, deadline))
        return (yield from self._until_ready(entry, deadline))

    def _open(self, entry: ContenderKey, lease_id: int, deadline: float | None) -> Plan[int]:
        unless_data = Draft().when(value(self._ready) > b"")
        unless_data.otherwise(put(self._ready, b"", lease=lease_id))
        opening = Draft().when(entry.exists()).then(nested(unless_data))
        timeout = bounded(self._engine, deadline)
        if not (done := (yield from commit(self._engine, opening, timeout, guarded=True))):
            raise errors.LeaseLost
        if done.responses[0]:
            raise self._conflict()
        return done.revision

    def _refuse_data(self, deadline: float | None) -> Plan[None]:
        ready = only((yield from read(self._engine, range_request(self._ready), deadline)))
        if ready and ready.value:
            raise self._conflict()

    def _conflict(self) -> errors.NameConflict:
        return errors.NameConflict(
            f"the double barrier {quoted(self._name)} needs the key {quoted(self._ready)}, which "
            "has a value; give the barrier a name of its own, such as 'barriers/start'"
        )

    def _closing(self) -> Operation:
        """Return an operation that deletes the `ready` key, whose existence opens the barrier.

        The barrier writes that key empty. One with a value is another program's data, and is kept.
        """
        return nested(Draft().when(value(self._ready) == b"").then(delete(self._ready)))

    def _until_ready(self, entry: ContenderKey, deadline: float | None) -> Plan[int]:
        """Wait until the `ready` key is put, and return that revision.

        Raises LeaseLost if this client's key is lost, because `ready` may then never be put.
        """

        def opens(pair: KeyValue) -> bool:
            is_put = pair.key == self._ready and pair.version > 0
            return is_put and pair.mod_revision > entry.revision

        def decides(event: Event) -> bool:
            return opens(event.kv) or (event.key == entry.key and not event.kv.lease)

        both = (self._ready, entry.key + b"\0")
        revision = entry.revision
        missed = "not all others came in time"
        while True:
            try:
                request = watch_request(*both, start_revision=revision + 1)
                event = yield from first_event(self._engine, request, deadline, missed, decides)
                seen = [event.kv]
            except errors.Compacted:
                reading = partial(read, self._engine, range_request(*both), deadline)
                found = yield from through_outages(self._engine, reading, deadline)
                seen = found.kvs
                revision = found.revision
            if seen and opens(seen[0]):
                if seen[0].value:
                    raise self._conflict()
                return seen[0].mod_revision
            if not any(pair.key == entry.key and pair.lease for pair in seen):
                raise errors.LeaseLost

    def _leave(self, deadline: float | None) -> Plan[None]:
        """Leave in the order of etcd's recipe: the first client to enter is the last to leave.

        The other clients wait for the deletion of that client's key.
        """
        entry = self._entry
        found = yield from self._read(deadline)
        while True:
            ours = [each for each in _entered(found) if each.create_revision <= self._opened]
            others = [each for each in ours if not (entry and each.key == entry.key)]
            is_first = ours[:1] != others[:1]
            if entry and not (is_first and others):
                also = [self._closing()] if is_first else []
                leaving = partial(self._delete, entry, also, deadline)
                yield from through_outages(self._engine, leaving, deadline)
            if not others:
                return
            key = others[-1 if is_first else 0].key
            request = watch_request(key, start_revision=found.revision + 1)
            missed = f"not all others left in time: {blocks(key)}"
            with contextlib.suppress(errors.Compacted):
                yield from first_event(self._engine, request, deadline, missed)
            found = yield from self._read_through_outages(deadline)

    def abandon(
        self, failure: BaseException | None = None, deadline: float | None = None
    ) -> Plan[None]:
        """Leave the barrier without waiting for the others; for the arguments see `undo`."""
        entry, self._entry = self._entry, None
        if not self.session.given:
            yield from self.session.give_up(failure, deadline)
        elif entry is not None:
            also = [self._closing()] if self._opens else []
            yield from entry.give_up(failure, deadline, *also)

    def _delete(
        self, entry: ContenderKey, also: list[Operation], deadline: float | None
    ) -> Plan[None]:
        return entry.leave(bounded(self._engine, deadline), *also)

    def _read(self, deadline: float | None) -> Plan[RangeResult]:
        request = range_request(self._waiters, prefix=True, sort_by="create_revision")
        return read(self._engine, request, deadline)

    def _read_through_outages(self, deadline: float | None) -> Plan[RangeResult]:
        return through_outages(self._engine, partial(self._read, deadline), deadline)


def _entered(found: RangeResult) -> list[KeyValue]:
    return [waiter for waiter in found if waiter.lease]
