"""Lets large answers wait until they fit into `--connection-memory-bytes`, fairly.

The memory in use is what running answers have reserved, and what the connections' buffers hold
(`MemoryBudget`). A built answer gives up its reservation when it enters those buffers.

Invariants:

- `_reserved`, `_ahead` and `_kept` are the sums over all reservations. Only `count` changes them.
- The waiting answers of a connection begin in order. While any waits, `_look` is scheduled.
- A connection that uses more than its share keeps only its own answers waiting.
- If no memory is in use, an answer begins whatever its size.
- No answer waits for a stalled connection: if the buffers then overflow, the budget ends the calls
  that hold the most.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Protocol, Self

if TYPE_CHECKING:
    from pykvd.net.transport.budget import MemoryBudget

#: An answer of up to so many bytes reserves nothing, so everyday reads never wait for lists.
UNRESERVED_ANSWER_BYTES = 256 << 10
#: Bytes that all Ranges together may read ahead; one that fits need not measure its length first.
AHEAD_BYTES = 32 << 20
#: Bytes of unread answers that stay in memory after a compaction, if temporary files have room.
KEPT_BYTES = 32 << 20
#: A list that is written as it is read takes no more, unless its records are very large.
LIST_BYTES = 1 << 20
#: A client that has taken nothing for so many seconds is stalled. Others wait that long for its
#: memory; a shorter time would take a client that only pauses for a stalled one.
STALL_S = 5.0
#: Seconds between two checks while answers wait; connections do not report a decrease. It is the
#: most that an answer waits after its memory is free. Nothing is checked while none waits.
LOOK_S = 0.01

# Parts of `--connection-memory-bytes`.
#: One connection's share: two that use theirs up leave half for the others' requests.
SHARE = 1 / 4
#: The most for reading ahead, and the same for keeping: half a share each, so that both together
#: take no more than one connection may.
AHEAD_OR_KEPT_PART = 1 / 8
#: An answer of up to a quarter of a share is modest: it may pass a large one that waits, because
#: it delays that one little.
MODEST_PART = 1 / 16
#: Modest answers and kept bytes fill the memory up to this. A budget that overflows ends calls
#: until nine tenths are in use, so this must be less.
FULL_PART = 7 / 8


class Outgoing(Protocol):
    """An answer that is being written as its client reads it."""

    @property
    def size(self) -> int:
        """The bytes that were written."""

    @property
    def buffered(self) -> int:
        """Those of them that wait for the client."""


class Reservation:
    """The memory of one answer, until the end of a `with` block."""

    def __init__(self, memory: AnswerMemory, peer: str) -> None:
        self._memory = memory
        self.peer = peer
        #: Bytes to build or write the answer, bytes read ahead, and bytes kept for a slow client.
        self.size = self.ahead = self.kept = 0
        #: Shows the client's progress.
        self.outgoing: Outgoing | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.outgoing = None
        self._memory.count(self, size=-self.size, ahead=-self.ahead, kept=-self.kept)


class AnswerMemory:
    """The reservations of all answers of a member."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._reservations: dict[Reservation, None] = {}
        self._reserved = self._ahead = self._kept = 0
        #: By connection, in the order of their turns: the sizes that are waited for.
        self._waiting: dict[str, dict[Reservation, tuple[int, asyncio.Future[None]]]] = {}
        #: By connection with unread bytes: its progress, and since when that has not changed.
        self._progress: dict[str, tuple[int, float]] = {}
        #: When a stalled connection last began an answer beyond its share.
        self._exceeded_at: dict[str, float] = {}
        self._next_look: asyncio.Handle | None = None

    @property
    def _used(self) -> int:
        return self._reserved + self._kept + self._budget.used

    @property
    def is_crowded(self) -> bool:
        """Whether even an answer that is read in one step has to `reserve` its memory."""
        return self._used > SHARE * self._budget.limit

    def reservation(self, peer: str) -> Reservation:
        """An empty reservation for an answer on the connection of `peer`."""
        return Reservation(self, peer)

    def count(self, answer: Reservation, *, size: int = 0, ahead: int = 0, kept: int = 0) -> None:
        """Add to a reservation without a check, or take from it."""
        answer.size += size
        answer.ahead += ahead
        answer.kept += kept
        self._reserved += size
        self._ahead += ahead
        self._kept += kept
        if answer.size or answer.kept:
            self._reservations[answer] = None
        else:
            self._reservations.pop(answer, None)

    def may_read_ahead(self) -> bool:
        """Whether so little memory is in use that a read may go on without knowing its size."""
        return self._ahead + self._budget.used < min(
            AHEAD_BYTES, AHEAD_OR_KEPT_PART * self._budget.limit
        )

    def try_keep(self, answer: Reservation, size: int, *, is_last_resort: bool) -> bool:
        """Reserve memory for bytes that a slow client has not taken, if there is room."""
        limit = self._budget.limit
        most = SHARE * limit if is_last_resort else min(KEPT_BYTES, AHEAD_OR_KEPT_PART * limit)
        if self._kept + size > most or self._used + size > FULL_PART * limit:
            return False
        self.count(answer, kept=size)
        return True

    def try_reserve(self, answer: Reservation, size: int) -> bool:
        """As `reserve`, if that need not wait. A read that begins again does not wait twice."""
        is_free = not (self._waiting or self.is_crowded) and self._used <= self._most_beside(size)
        if not (size <= UNRESERVED_ANSWER_BYTES or answer.size or is_free):
            return False
        if size > UNRESERVED_ANSWER_BYTES:
            self.count(answer, size=size - answer.size)
        return True

    async def reserve(self, answer: Reservation, size: int) -> None:
        """Wait until `size` bytes are free, and reserve them."""
        if self.try_reserve(answer, size):
            return
        loop = asyncio.get_running_loop()
        admitted: asyncio.Future[None] = loop.create_future()
        self._waiting.setdefault(answer.peer, {})[answer] = size, admitted
        self._next_look = self._next_look or loop.call_soon(self._look)
        try:
            await admitted
        finally:
            self._stop_waiting(answer)

    def _stop_waiting(self, answer: Reservation) -> None:
        queue = self._waiting.get(answer.peer, {})
        if queue.pop(answer, None) and not queue:
            del self._waiting[answer.peer]

    def _most_beside(self, size: int) -> int:
        """What others may use when an answer begins. It is at least 0, so a lone one always does.

        Half of what it leaves: an answer takes its size again while it is joined.
        """
        return max(0, self._budget.limit - size) // 2

    def _look(self) -> None:
        """Let the answers begin that fit now, one of each connection in turn."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        use = self._measure(now)
        while self._admit_some(use, now):
            pass
        self._next_look = loop.call_later(LOOK_S, self._look) if self._waiting else None

    def _measure(self, now: float) -> _Use:
        """Count what each connection uses, and find the stalled ones."""
        by_peer: Counter[str] = Counter()
        progress: Counter[str] = Counter()
        for holder, held in self._budget.holders():
            by_peer[holder.peer] += held
            progress[holder.peer] += holder.progress
        for answer in self._reservations:
            by_peer[answer.peer] += answer.size + answer.kept
            if (outgoing := answer.outgoing) and outgoing.buffered:
                progress[answer.peer] += outgoing.size - outgoing.buffered
        before, self._progress = self._progress, {}
        for peer, taken in progress.items():
            earlier = before.get(peer)
            self._progress[peer] = earlier if earlier and earlier[0] == taken else (taken, now)
        stalled = {peer for peer, (_, since) in self._progress.items() if now - since > STALL_S}
        self._exceeded_at = {peer: at for peer, at in self._exceeded_at.items() if peer in stalled}
        return _Use(by_peer, stalled, SHARE * self._budget.limit)

    def _admit_some(self, use: _Use, now: float) -> bool:
        """Look at the first answer of each connection; returns whether any has begun."""
        has_admitted = is_behind_another = False
        for peer, queue in list(self._waiting.items()):
            answer, (size, admitted) = next(iter(queue.items()))
            is_beyond_share = use.by_peer[peer] > use.share
            if admitted.done() or (is_beyond_share and not self._may_exceed(peer, use, now)):
                continue
            if not self._fits(peer, size, use, is_behind_another=is_behind_another):
                is_behind_another = True
                continue
            if is_beyond_share:
                self._exceeded_at[peer] = now
            self._waiting[peer] = self._waiting.pop(peer)
            self._stop_waiting(answer)
            self.count(answer, size=size)
            use.add(peer, size)
            admitted.set_result(None)
            has_admitted = True
        return has_admitted

    def _may_exceed(self, peer: str, use: _Use, now: float) -> bool:
        """A stalled client may be waiting for this answer before it reads its other streams."""
        exceeded_at = self._exceeded_at.get(peer)
        return peer in use.stalled and (exceeded_at is None or now - exceeded_at > STALL_S)

    def _fits(self, peer: str, size: int, use: _Use, *, is_behind_another: bool) -> bool:
        if not is_behind_another and use.total <= self._most_beside(size):
            return True
        limit = self._budget.limit
        # One at a time passes for each connection, or a large answer might never begin.
        may_pass = not is_behind_another or use.by_peer[peer] <= UNRESERVED_ANSWER_BYTES
        if size > MODEST_PART * limit or not may_pass or use.total + size > FULL_PART * limit:
            return False
        return size <= LIST_BYTES or use.within_shares <= self._most_beside(size)


class _Use:
    """The memory that connections use. The sums leave the stalled ones out."""

    def __init__(self, by_peer: Counter[str], stalled: set[str], share: float) -> None:
        self.by_peer: Counter[str] = Counter()
        self.stalled = stalled
        self.share = share
        self.total = 0
        #: The total, if no connection counts for more than its share.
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
