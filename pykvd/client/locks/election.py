"""An election: the candidate with the oldest key under `<name>/` leads; the key has its value."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.core.misuse import warn_once
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs.requests import watch_request
from pykvd.client.locks import line
from pykvd.client.locks.contender import ContenderKey
from pykvd.client.locks.key_watch import KeyWatch
from pykvd.client.locks.line import Line, find
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import only, through_outages
from pykvd.client.services import leases
from pykvd.client.txn import never

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue, RangeResult


class Candidacy(Generic[L]):
    """One candidate in an election; also used just to look up the leader, without campaigning."""

    def __init__(self, name: bytes, session: Session[L]) -> None:
        self._engine = session.engine
        self.name = name
        self._prefix = name + b"/"
        self.session = session
        self.line = Line(self._engine, name, warns=False)
        self._entry: ContenderKey | None = None
        """The key of this candidate, once there is one."""
        self.key_watch: KeyWatch[L] | None = None
        """Watches the candidate's key, from being elected until resigning."""
        self.revision = 0
        """The revision at which our key was created."""
        self.deposed = False
        """Whether `proclaim` has found that the lead was lost; `resign` resets it."""

    @property
    def acquired(self) -> bool:
        """Whether this candidate was elected and has not resigned since."""
        return self.key_watch is not None

    @property
    def holds(self) -> bool:
        """Whether this candidate is the leader, as far as the client knows."""
        return self.key_watch is not None and self.key_watch.lasts

    @property
    def key(self) -> bytes:
        """The candidate's key; empty if it is not a candidate."""
        return self._entry.key if self._entry else b""

    def campaign(self, value: bytes, deadline: float | None) -> Plan[bool]:
        """Be a candidate until elected; withdraws and returns False at the deadline."""
        try:
            entry = yield from self._stand(value, deadline)
            self.key_watch = KeyWatch(self.session, entry)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self.abandon(failure, deadline)
            # Without a deadline nothing here times out, so a TimeoutError comes from a signal
            # handler of the program, and must reach the caller.
            if type(failure) is TimeoutError and deadline is not None:
                return False
            if isinstance(failure, errors.StoreRolledBack):
                return (yield from self.campaign(value, deadline))
            raise
        return True

    def abandon(
        self, failure: BaseException | None = None, deadline: float | None = None
    ) -> Plan[None]:
        """Give up the candidacy or the lead, in any state; for the arguments see `undo`."""
        entry = self._entry
        self._step_down()
        if not self.session.given:
            yield from self.session.give_up(failure, deadline)
        elif entry is not None:
            yield from entry.give_up(failure, deadline)

    def proclaim(self, value: bytes) -> Plan[None]:
        """Change the value that this leader announces; raises ElectionNotLeader."""
        entry = self._entry
        if entry is None or not self.acquired or self.session.inherited:
            raise errors.ElectionNotLeader
        if not (yield from entry.change(value)):
            self._step_down()
            self.deposed = True
            if self.session.lease and not self.session.given:
                self.session.lease.let_go()
            raise errors.ElectionNotLeader

    def resign(self, *, check: bool = False) -> Plan[bool | None]:
        """Withdraw from the election; False if the servers say that the key was lost before.

        `check` is as for `Mutex.release`.
        """
        entry = self._entry
        key_watch = self.key_watch
        self._step_down()
        if not self.session.given:
            return (yield from key_watch.revoke() if key_watch and check else self.session.end())
        if entry is None or self.session.inherited:
            return True
        return (yield from entry.release())

    def held(self) -> Condition:
        """A condition that holds while this candidate leads."""
        leads = self.acquired and not self.session.inherited
        condition = self._entry.exists() if self._entry and leads else never(self._prefix)
        return self.session.guard(condition)

    def leader(self) -> Plan[KeyValue]:
        """The current leader; raises ElectionNoLeader."""
        found = only((yield from find(self._engine, self.name)))
        if found is None:
            raise errors.ElectionNoLeader
        _check_leader(self.line.reports.stranger, self.name, found)
        return found

    def _step_down(self) -> None:
        key_watch = self.key_watch
        self.key_watch = None
        self._entry = None
        self.deposed = False
        if key_watch:
            key_watch.stop()

    def _stand(self, value: bytes, deadline: float | None) -> Plan[ContenderKey]:
        is_alone = None
        if self.session.lease is None:
            entry = self._new_entry(value, leases.new_id())
            is_alone = yield from entry.enter_with_lease(self.session, deadline)
        if is_alone is None:
            entry = yield from self._enter(value, deadline)
        self._entry = entry
        self.revision = entry.revision
        if not is_alone:
            yield from self.line.wait(entry, deadline)
        return entry

    def _new_entry(self, value: bytes, lease_id: int) -> ContenderKey:
        key = self._prefix + b"%x" % lease_id
        shared = self.session.given_lease
        return ContenderKey(
            self._engine, self.name, key, value, lease_id, shared=shared, unique=False
        )

    def _enter(self, value: bytes, deadline: float | None) -> Plan[ContenderKey]:
        """Create the candidate's key, with the caller's lease or one from a separate LeaseGrant."""
        entry = self._new_entry(value, (yield from self.session.begin(deadline)).id)
        try:
            yield from entry.enter_after_others(self.line, deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:  # an unanswered request may still create the key
            yield from entry.give_up(failure, deadline)
            raise
        return entry


def _check_leader(warn: Callable[[str], None], name: bytes, leader: KeyValue) -> None:
    if not line.is_contender(name, leader):
        warn(line.stranger_warning(name, leader.key))


class Observation:
    """Follows an election and yields the values that its leaders announce, in order.

    Some values may be skipped, but never the last one.
    """

    def __init__(self, engine: Engine, name: bytes) -> None:
        self._engine = engine
        self.name = name
        self._prefix = name + b"/"
        self.warn: Callable[[str], None] = partial(warn_once, engine, "stranger", name)
        """Reports a leader that is no contender. `pykvctl elect` assigns its own function."""
        self._watcher: Watcher | None = None
        self._leader = b""
        """The key that is watched; empty while the watch is for the first candidate."""
        self._leased = True
        """Whether the watched key has a lease; if not, the end of its lead causes no event."""
        self._pending: list[KeyValue] = []
        self.closed = self._waits = False

    def close(self) -> None:
        """Stop observing."""
        self.closed = True
        if self._watcher is not None:
            self._watcher.close()

    def next(self) -> Plan[KeyValue | None]:
        """Wait for the next value that a leader announces; return None once closed."""
        while not (self._pending or self.closed):
            if self._watcher is None:
                yield from self._find_leader()
            else:
                yield from self._follow(self._watcher)
        return None if self.closed else self._pending.pop(0)

    def _find(self) -> Plan[RangeResult]:
        finding = partial(find, self._engine, self.name)
        return through_outages(self._engine, finding, None, lambda: self._waits and not self.closed)

    def _find_leader(self) -> Plan[None]:
        found = yield from self._find()
        self._waits = True
        leader = only(found)
        revision = found.revision
        if leader is not None:
            self._watch_leader(leader, revision)
            return
        self._leader = b""
        self._leased = True
        request = watch_request(
            self._prefix, prefix=True, start_revision=revision + 1, skip="delete"
        )
        self._watcher = Watcher(self._engine, request, None)

    def _watch_leader(self, leader: KeyValue, revision: int) -> None:
        """Queue a leader's value for `next`, and start watching the leader's key."""
        _check_leader(self.warn, self.name, leader)
        self._pending.append(leader)
        self._leader = leader.key
        self._leased = bool(leader.lease)
        request = watch_request(leader.key, start_revision=revision + 1)
        self._watcher = Watcher(self._engine, request, None)

    def _follow(self, watcher: Watcher) -> Plan[None]:
        poll_at = None if self._leased else self._engine.clock() + line.POLL_S
        try:
            events = yield from watcher.fill(poll_at)
        except errors.Compacted:  # only the present leader matters
            self._watcher = None
            return
        except TimeoutError:
            leader = only((yield from self._find()))
            if leader is None or leader.key != self._leader:
                watcher.close()
                self._watcher = None
            return
        for event in events:
            if not (self._leader or event.kv.lease):
                continue  # a key without a lease is no candidate
            if self._leader and not event.deleted:
                self._pending.append(event.kv)
                self._leased = bool(event.kv.lease)
                continue
            watcher.close()
            self._watcher = None
            if not self._leader:
                self._watch_leader(event.kv, event.revision)
            return
