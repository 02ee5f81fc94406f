"""A lock: the contender whose key under `<name>/` is the oldest holds it.

The key is `<name>/<lease id in hex>`, bound to a lease, so that a lock whose holder dies is free
once the lease has run out. A semaphore is the same with `n` holders, whose keys lie below
`<name>/of-<n>/`.
"""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.locks.contender import ContenderKey, new_token
from pykvd.client.locks.key_watch import KeyWatch
from pykvd.client.locks.line import Line
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import only
from pykvd.client.services import leases
from pykvd.client.txn import get, never
from pykvd.client.values import RangeResult

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.session import Session
    from pykvd.client.txn import Condition


def holder_value() -> bytes:
    """The value of a lock's key: host and process for operators, and a token for this attempt."""
    return b"%b pid %d %b" % (os.fsencode(socket.gethostname()), os.getpid(), new_token())


class Mutex(Generic[L]):
    """One contender for the lock, which acquires it once."""

    def __init__(self, name: bytes, session: Session[L], places: int | None = None) -> None:
        """Create a contender; with `places` the lock is a semaphore with that many holders."""
        self._engine = session.engine
        self._name = name
        self._prefix = name + b"/"
        self.session = session
        self.line = Line(self._engine, name, warns=True, places=places)
        self._entry: ContenderKey | None = None
        """The key of this contender while it has the lock."""
        self.key_watch: KeyWatch[L] | None = None
        """Watches the contender's key while it has the lock."""
        self.revision = 0
        """The revision at which our key was created: a fencing token, higher for each holder."""

    @property
    def key(self) -> bytes:
        """The contender's key; empty while it does not have the lock."""
        return self._entry.key if self._entry else b""

    @property
    def acquired(self) -> bool:
        """Whether this process has acquired the lock and not released it since."""
        return self._entry is not None and not self.session.inherited

    @property
    def holds(self) -> bool:
        """Whether this contender has the lock, as far as the client knows."""
        return self._entry is not None and self.key_watch is not None and self.key_watch.lasts

    def acquire(self, deadline: float | None, *, blocking: bool) -> Plan[bool]:
        """Wait for the lock; at the deadline delete the key and return False.

        Raises:
            SessionExpired: the lease ended meanwhile.
            SemaphoreMismatch: the holders have another `n`.

        """
        entry = None
        try:
            is_alone = None
            if not self.session.given:
                entry = self._new_entry(leases.new_id())
                is_alone = yield from entry.enter_with_lease(self.session, deadline)
            if entry and is_alone is not None:
                won = is_alone or (yield from self._wait(entry, deadline, blocking=blocking))
            else:
                entry = self._new_entry((yield from self.session.begin(deadline)).id)
                won = yield from self._take(entry, deadline, blocking=blocking)
            if not won:
                yield from self._give_up(entry, None, deadline)
                return False
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self._give_up(entry, failure, deadline)
            # Without a deadline nothing here times out, so a TimeoutError comes from a signal
            # handler of the program, and must reach the caller.
            if type(failure) is TimeoutError and deadline is not None:
                return False
            if isinstance(failure, errors.StoreRolledBack):
                return (yield from self.acquire(deadline, blocking=blocking))
            raise
        self._entry = entry
        self.revision = entry.revision
        self.key_watch = KeyWatch(self.session, entry)
        return True

    def release(self, *, check: bool = False) -> Plan[bool | None]:
        """Release the lock; return whether its key was intact, or None if that is unknown.

        With its own lease, a deleted key is only noticed with `check`, which may cost a read.
        """
        entry, self._entry = self._entry, None
        if entry is None or self.key_watch is None:
            raise RuntimeError("the lock is not held")
        self.key_watch.stop()
        if self.session.inherited:
            return True
        if not self.session.given:
            return (yield from self.key_watch.revoke() if check else self.session.end())
        return (yield from entry.release())

    def abandon(self) -> Plan[None]:
        """Give up the lock or the wait for it, in any state."""
        entry, self._entry = self._entry, None
        if self.key_watch:
            self.key_watch.stop()
        yield from self._give_up(entry, None, None)

    def held(self) -> Condition:
        """A condition that holds while this contender has the lock."""
        condition = self._entry.exists() if self._entry and self.acquired else never(self._prefix)
        return self.session.guard(condition)

    def _new_entry(self, lease_id: int) -> ContenderKey:
        shared = self.session.given_lease
        # A key is named after its lease. So add a random token for a semaphore's holders that share
        # a lease, or they would get the same key.
        apart = new_token() + b"/" if shared and self.line.n > 1 else b""
        key = b"%b%b%x" % (self.line.prefix, apart, lease_id)
        return ContenderKey(self._engine, self._name, key, holder_value(), lease_id, shared=shared)

    def _take(self, entry: ContenderKey, deadline: float | None, *, blocking: bool) -> Plan[bool]:
        """Compete for the lock under an existing lease; return whether the lock was won."""
        owner = get(self._prefix, prefix=True, sort_by="create_revision", limit=1)
        done = yield from entry.enter(deadline, owner)
        if done is None:
            if not blocking:
                return False
            done = yield from entry.enter_after_others(self.line, deadline, owner)
        oldest = done.responses[1]
        assert isinstance(oldest, RangeResult)
        first = only(oldest)
        if first is None or first.create_revision == entry.revision:
            return True
        if first.lease and not blocking and not self.line.is_semaphore:
            self.line.check_blocker(first)
            return False
        return (yield from self._wait(entry, deadline, blocking=blocking))

    def _wait(self, entry: ContenderKey, deadline: float | None, *, blocking: bool) -> Plan[bool]:
        if not blocking:
            return (yield from self.line.ahead(entry, deadline)) is None
        yield from self.line.wait(entry, deadline)
        return True

    def _give_up(
        self, entry: ContenderKey | None, failure: BaseException | None, deadline: float | None
    ) -> Plan[None]:
        if not self.session.given:
            yield from self.session.give_up(failure, deadline)
        elif entry is not None:
            yield from entry.give_up(failure, deadline)
