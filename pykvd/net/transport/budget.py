"""One memory limit for the buffers of all connections, on all listeners.

Unfinished requests and unread replies cost the client nothing, but fill the server's memory.
Drivers `note` the size of their connection's buffers after handling its I/O; single calls are not
counted. Requests are delayed first: wide connection windows are lent from a quarter of the limit,
and from a quarter on large requests come only when there is room for them (`pacing`). Above the
limit the connections with the largest buffers lose their calls, until a tenth is free again; small
requests are not affected.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol

from pykvd.common.status import BUFFERS_FULL
from pykvd.net.transport.cutoffs import Cutoffs

if TYPE_CHECKING:
    from collections.abc import Callable

DEFAULT_BYTES: Final = 1 << 30
"""The limit of servers without a configured one."""
LENT_BYTES_MAX: Final = 64 << 20
"""The total of all clients' connection windows: what may still arrive after they must wait."""

_logger = logging.getLogger("pykvd.transport")


class Holder(Protocol):
    """A connection whose buffers count against the memory budget."""

    noted: bool
    """Whether the budget counts it; it must then notify the budget when its buffers are empty."""

    @property
    def held(self) -> int:
        """Bytes of unfinished requests and unread replies."""

    @property
    def peer(self) -> str:
        """The client's address, as `Call.peer`."""

    @property
    def progress(self) -> int:
        """A number that changes whenever the client reads bytes of a long response."""

    def let_go(self, reason: str) -> None:
        """Free the buffers by ending the calls that use them; the client is told `reason`."""


class MemoryBudget:
    """The memory budget of all connections.

    `used` may include memory that was already released; it is exact whenever a connection is ended.
    """

    def __init__(self, limit: int = DEFAULT_BYTES) -> None:
        self.limit = limit
        self.used = 0
        self.reason = f"{BUFFERS_FULL}: --connection-memory-bytes is {limit}"
        self._known: dict[Holder, int] = {}
        self._freeing = False
        #: Counts the connections that were closed for exceeding a limit. The counter is part of the
        #: memory budget because all listeners share that object.
        self.cutoffs = Cutoffs()
        self._lendable = min(limit // 4, LENT_BYTES_MAX)
        self._promised = 0
        #: The wake-up callbacks of the connections that wait to reserve memory for a request,
        #: oldest first.
        self._asking: dict[Callable[[], None], None] = {}

    def lend(self, lent: int, wanted: int) -> int:
        """Resize a connection's share of the memory for receive windows; return the new share.

        A connection gets at most half of what is left. A window that the client has cannot be taken
        back, so a loan is at most halved, unless none is wanted.
        """
        self._lendable += lent
        lent = min(wanted, max(lent // 2, self._lendable // 2))
        self._lendable -= lent
        return lent

    def promise(self, size: int, wake: Callable[[], None], *, urgent: bool = False) -> bool:
        """Reserve memory for a request; if none is free, return False and call `wake` later."""
        fits = not self._promised or self.used + self._promised + size <= self.limit // 2
        if not (urgent or (fits and next(iter(self._asking), wake) == wake)):
            self._asking[wake] = None
            return False
        self._promised += size
        self.withdraw(wake)
        return True

    def release(self, size: int) -> None:
        """Free memory that `promise` has reserved, and wake the first waiting connection."""
        self._promised -= size
        self._wake_first()

    def withdraw(self, wake: Callable[[], None]) -> None:
        """Remove a connection from the queue of those that wait to reserve memory."""
        if wake in self._asking:
            del self._asking[wake]
            self._wake_first()

    def _wake_first(self) -> None:
        if self._asking:
            next(iter(self._asking))()

    def note(self, holder: Holder) -> None:
        """Record the present size of a connection's buffers; only those that use memory count."""
        held = holder.held
        if not held:
            self.forget(holder)
            return
        holder.noted = True
        self.used += held - self._known.get(holder, 0)
        self._known[holder] = held
        if self.used > self.limit and not self._freeing:
            self._free()

    def forget(self, holder: Holder) -> None:
        """Remove a connection that is closed or has empty buffers."""
        holder.noted = False
        self.used -= self._known.pop(holder, 0)

    def recount(self) -> int:
        """Make `used` exact, and return it."""
        for holder in list(self._known):
            self.note(holder)
        return self.used

    def holders(self) -> list[tuple[Holder, int]]:
        """The connections that use memory, each with its exact bytes."""
        self.recount()
        return list(self._known.items())

    def _free(self) -> None:
        self._freeing = True
        try:
            if self.recount() > self.limit:
                self._end_largest()
        finally:
            self._freeing = False

    def _end_largest(self) -> None:
        ended = 0
        for holder in sorted(self._known, key=self._known.__getitem__, reverse=True):
            holder.let_go(self.reason)
            if holder in self._known:
                self.note(holder)
            ended += 1
            if self.used <= self.limit * 9 // 10:
                break
        _logger.warning("ended calls of %d connections: %s", ended, self.reason)
