"""A lock: the contender whose key under `<name>/` is the oldest holds it.

The key is `<name>/<lease id in hex>`, bound to a lease, so that a lock whose holder dies is free
once the lease has run out.
"""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Generic

from pykvd.client.cancellation import finished, undo
from pykvd.client.recipes.contender import ContenderKey, new_token
from pykvd.client.recipes.holding import Hold
from pykvd.client.recipes.line import Line, find
from pykvd.client.recipes.session import L
from pykvd.client.recipes.waiting import only
from pykvd.client.txn import get, never
from pykvd.client.values import RangeResult

if TYPE_CHECKING:
    from pykvd.client.recipes.session import Session
    from pykvd.client.steps import Plan
    from pykvd.client.txn import Condition


def _holder() -> bytes:
    """The value of a lock's key: host and process for operators, and a token for this attempt."""
    return b"%b pid %d %b" % (os.fsencode(socket.gethostname()), os.getpid(), new_token())


class Mutex(Generic[L]):
    """One contender for the lock, which acquires it once."""

    def __init__(self, name: bytes, session: Session[L]) -> None:
        self._engine = session.engine
        self._name = name
        self._prefix = name + b"/"
        self.session = session
        self.line = Line(self._engine, name, warns=True)
        self._entry: ContenderKey | None = None
        """The key of this contender while it has the lock."""
        self.hold: Hold[L] | None = None
        """Its time with the lock."""
        self.revision = 0
        """The revision at which our key was created: a fencing token, higher for each holder."""

    @property
    def key(self) -> bytes:
        """The contender's key; empty while it does not have the lock."""
        return self._entry.key if self._entry else b""

    @property
    def acquired(self) -> bool:
        """Whether it was acquired and not released since, by this process."""
        return self._entry is not None and not self.session.inherited

    def acquire(self, deadline: float | None, *, blocking: bool) -> Plan[bool]:
        """Wait for the lock; at the deadline delete the key and return False.

        Raises:
            SessionExpired: the lease ended meanwhile.

        """
        entry = None
        try:
            lease = yield from self.session.begin(deadline)
            entry = ContenderKey(
                self._engine,
                self._name,
                self._prefix + b"%x" % lease.id,
                _holder(),
                lease.id,
                shared=self.session.given,
            )
            if not (yield from self._take(entry, deadline, blocking=blocking)):
                yield from self._give_up(entry, None, deadline)
                return False
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self._give_up(entry, failure, deadline)
            if type(failure) is TimeoutError:
                return False
            raise
        self._entry, self.revision = entry, entry.revision
        self.hold = Hold(self.session, entry)
        return True

    def release(self, *, check: bool = False) -> Plan[bool]:
        """Release the lock; False if the servers say that it was lost before.

        Under its own lease that takes `check`, which costs a read, to cover a deleted key.
        """
        entry, self._entry = self._entry, None
        if entry is None or self.hold is None:
            raise RuntimeError("the lock is not held")
        self.hold.stop()
        if self.session.inherited:
            return True
        if not self.session.given:
            return (yield from self.hold.revoke() if check else self.session.end())
        yield from finished(self._engine, entry.leave(None), entry.leave)
        return not entry.vanished

    def abandon(self) -> Plan[None]:
        """Give up whatever it has."""
        entry, self._entry = self._entry, None
        if self.hold:
            self.hold.stop()
        yield from self._give_up(entry, None, None)

    def held(self) -> Condition:
        """A condition that holds while this contender has the lock."""
        return self._entry.exists() if self._entry and self.acquired else never(self._prefix)

    def _take(self, entry: ContenderKey, deadline: float | None, *, blocking: bool) -> Plan[bool]:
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
        if blocking:
            yield from self.line.wait(entry.revision, deadline)
        elif first.lease or only(
            (yield from find(self._engine, self._name, deadline, before=entry.revision))
        ):
            return False
        yield from entry.check(deadline)
        return True

    def _give_up(
        self, entry: ContenderKey | None, failure: BaseException | None, deadline: float | None
    ) -> Plan[None]:
        if not self.session.given:
            yield from self.session.give_up(failure, deadline)
        elif entry is not None and entry.revision:
            yield from undo(self._engine, entry.leave, failure, deadline)
