"""Makes large responses wait, fairly, until they fit into `--connection-memory-bytes`.

The memory in use is what running responses have reserved, plus what the connections' buffers hold
(`MemoryBudget`). A built response gives up its reservation when it enters those buffers.

Invariants:

- `_reserved`, `_ahead` and `_kept` are the sums over all reservations. Only `count` changes them.
- A connection's waiting responses begin in order. While any waits, `_poll` is scheduled.
- A connection that uses more than its share keeps only its own responses waiting.
- If no memory is in use, a response begins whatever its size.
- No response waits for a stalled connection: if the buffers then overflow, the budget ends the
  calls that hold the most.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Protocol, Self

if TYPE_CHECKING:
    from pykvd.net.transport.budget import MemoryBudget

#: A response up to this size reserves no memory, so everyday reads never wait behind large lists.
UNRESERVED_ANSWER_BYTES = 256 << 10
#: A Range normally measures its response and reserves that much memory before it reads. To spare
#: most Ranges the measuring, all of them together may read this many bytes without a reservation.
AHEAD_BYTES = 32 << 20
#: The bytes of unread responses that stay in memory after a compaction; the rest goes to temporary
#: files, if those have room.
KEPT_BYTES = 32 << 20
#: The most memory that a Range needs if its response is sent to the client while the keys are still
#: being read. Only very large key-value pairs make it need more.
LIST_BYTES = 1 << 20
#: A client that has read nothing for this many seconds counts as stalled, and other responses stop
#: waiting for the memory that its unread data takes. With a shorter time, a client that merely
#: pauses would count as stalled.
STALL_S = 5.0
#: Seconds between two polls of the memory in use while responses wait: connections do not report
#: freed memory. So a response waits at most this long after its memory is free.
POLL_S = 0.01

# The fraction of `--connection-memory-bytes` that one connection may use for responses (its share).
# Even two connections at this limit leave half of the memory to all others.
SHARE = 1 / 4
#: The fraction of `--connection-memory-bytes` that is allowed for each of two uses: data that
#: Ranges read before they reserve memory, and data kept for slow clients. Both together equal what
#: one connection may use (`SHARE`).
AHEAD_OR_KEPT_PART = 1 / 8
#: A response of at most this fraction of `--connection-memory-bytes` counts as "modest": it may
#: begin ahead of a larger response that is waiting for memory, because it delays that response only
#: a little.
MODEST_PART = 1 / 16
#: Small responses that skip the queue for memory, and data kept for slow clients, are admitted
#: until this fraction of `--connection-memory-bytes` is in use. It must be below 0.9, because after
#: an overflow of that limit the server ends calls until the use is down to 0.9.
FULL_PART = 7 / 8


class Outgoing(Protocol):
    """A response that is being written as its client reads it."""

    @property
    def size(self) -> int:
        """The number of bytes of the response that were written so far."""

    @property
    def buffered(self) -> int:
        """The number of written bytes that the client has not read yet."""


class Reservation:
    """The memory that is reserved for one response, until the end of a `with` block."""

    def __init__(self, memory: AnswerMemory, peer: str) -> None:
        self._memory = memory
        self.peer = peer
        #: The reserved bytes by purpose: building or writing the response (`size`), reading ahead
        #: (`ahead`), and keeping data that a slow client has not read (`kept`).
        self.size = self.ahead = self.kept = 0
        #: The response while it is being sent, which shows whether the client still reads.
        self.outgoing: Outgoing | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.outgoing = None
        self._memory.count(self, size=-self.size, ahead=-self.ahead, kept=-self.kept)


class AnswerMemory:
    """Tracks the memory of all responses of a member, and decides which may begin."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._reservations: dict[Reservation, None] = {}
        self._reserved = self._ahead = self._kept = 0
        #: For each connection, in round-robin order: its waiting responses and the sizes they need.
        self._waiting: dict[str, dict[Reservation, tuple[int, asyncio.Future[None]]]] = {}
        #: For each connection with unread bytes: how much it has read, and when that last changed.
        self._progress: dict[str, tuple[int, float]] = {}
        #: When each stalled connection last began a response beyond its share of the memory.
        self._exceeded_at: dict[str, float] = {}
        self._next_poll: asyncio.Handle | None = None

    @property
    def _used(self) -> int:
        return self._reserved + self._kept + self._budget.used

    @property
    def is_crowded(self) -> bool:
        """Whether memory is so scarce that even a short read must reserve it for its response."""
        return self._used > SHARE * self._budget.limit

    def reservation(self, peer: str) -> Reservation:
        """Return an empty reservation for a response on the connection of `peer`."""
        return Reservation(self, peer)

    def count(
        self, reservation: Reservation, *, size: int = 0, ahead: int = 0, kept: int = 0
    ) -> None:
        """Adjust the bytes of memory that are reserved for a response, without checking limits."""
        reservation.size += size
        reservation.ahead += ahead
        reservation.kept += kept
        self._reserved += size
        self._ahead += ahead
        self._kept += kept
        if reservation.size or reservation.kept:
            self._reservations[reservation] = None
        else:
            self._reservations.pop(reservation, None)

    def may_read_ahead(self) -> bool:
        """Whether so little memory is in use that a read may go on without knowing its size."""
        return self._ahead + self._budget.used < min(
            AHEAD_BYTES, AHEAD_OR_KEPT_PART * self._budget.limit
        )

    def try_keep(self, reservation: Reservation, size: int, *, is_last_resort: bool) -> bool:
        """Reserve memory for response bytes that a slow client has not read, if there is room."""
        limit = self._budget.limit
        most = SHARE * limit if is_last_resort else min(KEPT_BYTES, AHEAD_OR_KEPT_PART * limit)
        if self._kept + size > most or self._used + size > FULL_PART * limit:
            return False
        self.count(reservation, kept=size)
        return True

    def try_reserve(self, reservation: Reservation, size: int) -> bool:
        """Reserve `size` bytes if that needs no waiting, and return whether the read may go on.

        A read that starts over already has a reservation, and does not wait a second time.
        """
        is_free = not (self._waiting or self.is_crowded) and self._used <= self._most_beside(size)
        if not (size <= UNRESERVED_ANSWER_BYTES or reservation.size or is_free):
            return False
        if size > UNRESERVED_ANSWER_BYTES:
            self.count(reservation, size=size - reservation.size)
        return True

    async def reserve(self, reservation: Reservation, size: int) -> None:
        """Wait until `size` bytes are free, and reserve them."""
        if self.try_reserve(reservation, size):
            return
        loop = asyncio.get_running_loop()
        admitted: asyncio.Future[None] = loop.create_future()
        self._waiting.setdefault(reservation.peer, {})[reservation] = size, admitted
        self._next_poll = self._next_poll or loop.call_soon(self._poll)
        try:
            await admitted
        finally:
            self._stop_waiting(reservation)

    def _stop_waiting(self, reservation: Reservation) -> None:
        queue = self._waiting.get(reservation.peer, {})
        if queue.pop(reservation, None) and not queue:
            del self._waiting[reservation.peer]

    def _most_beside(self, size: int) -> int:
        """Return how much memory others may be using when a response of `size` bytes begins.

        The result is half of what the response leaves, because joining its pieces takes its size
        again. It is at least 0, so a lone response always begins.
        """
        return max(0, self._budget.limit - size) // 2

    def _poll(self) -> None:
        """Start the waiting responses that fit now, round robin over the connections."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        use = self._measure(now)
        while self._admit_some(use, now):
            pass
        self._next_poll = loop.call_later(POLL_S, self._poll) if self._waiting else None

    def _measure(self, now: float) -> _ConnectionUsage:
        """Count what each connection uses, and find the stalled ones."""
        by_peer: Counter[str] = Counter()
        progress: Counter[str] = Counter()
        for holder, held in self._budget.holders():
            by_peer[holder.peer] += held
            progress[holder.peer] += holder.progress
        for reservation in self._reservations:
            by_peer[reservation.peer] += reservation.size + reservation.kept
            if (outgoing := reservation.outgoing) and outgoing.buffered:
                progress[reservation.peer] += outgoing.size - outgoing.buffered
        before, self._progress = self._progress, {}
        for peer, taken in progress.items():
            earlier = before.get(peer)
            self._progress[peer] = earlier if earlier and earlier[0] == taken else (taken, now)
        stalled = {peer for peer, (_, since) in self._progress.items() if now - since > STALL_S}
        self._exceeded_at = {peer: at for peer, at in self._exceeded_at.items() if peer in stalled}
        return _ConnectionUsage(by_peer, stalled, SHARE * self._budget.limit)

    def _admit_some(self, use: _ConnectionUsage, now: float) -> bool:
        """Start each connection's first waiting response if it fits; return whether any did."""
        has_admitted = is_behind_another = False
        for peer, queue in list(self._waiting.items()):
            reservation, (size, admitted) = next(iter(queue.items()))
            is_beyond_share = use.by_peer[peer] > use.share
            if admitted.done() or (is_beyond_share and not self._may_exceed(peer, use, now)):
                continue
            if not self._fits(peer, size, use, is_behind_another=is_behind_another):
                is_behind_another = True
                continue
            if is_beyond_share:
                self._exceeded_at[peer] = now
            self._waiting[peer] = self._waiting.pop(peer)
            self._stop_waiting(reservation)
            self.count(reservation, size=size)
            use.add(peer, size)
            admitted.set_result(None)
            has_admitted = True
        return has_admitted

    def _may_exceed(self, peer: str, use: _ConnectionUsage, now: float) -> bool:
        """Whether a connection that is over its memory allowance may begin one more response.

        A stalled client may be waiting for this response before it reads its other streams.
        """
        exceeded_at = self._exceeded_at.get(peer)
        return peer in use.stalled and (exceeded_at is None or now - exceeded_at > STALL_S)

    def _fits(
        self, peer: str, size: int, use: _ConnectionUsage, *, is_behind_another: bool
    ) -> bool:
        if not is_behind_another and use.total <= self._most_beside(size):
            return True
        limit = self._budget.limit
        # A small response may begin ahead of a large one that waits for memory, but only one per
        # connection at a time. Otherwise a steady flow of small responses could starve the large
        # one.
        may_pass = not is_behind_another or use.by_peer[peer] <= UNRESERVED_ANSWER_BYTES
        if size > MODEST_PART * limit or not may_pass or use.total + size > FULL_PART * limit:
            return False
        return size <= LIST_BYTES or use.within_shares <= self._most_beside(size)


class _ConnectionUsage:
    """The memory that each connection uses; totals omit clients that have stopped reading."""

    def __init__(self, by_peer: Counter[str], stalled: set[str], share: float) -> None:
        self.by_peer: Counter[str] = Counter()
        self.stalled = stalled
        self.share = share
        self.total = 0
        #: The total memory in use, with each connection counted only up to its share.
        self.within_shares = 0.0
        for peer, size in by_peer.items():
            self.add(peer, size)

    def add(self, peer: str, size: int) -> None:
        """Count more bytes for a connection."""
        before = self.by_peer[peer]
        self.by_peer[peer] += size
        if peer not in self.stalled:
            self.total += size
            self.within_shares += min(before + size, self.share) - min(before, self.share)
