"""A leader's knowledge of one follower's log (5.3; flow control after thesis 10.2.1)."""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from typing import NamedTuple


class Inflights:
    """The flow-control window of appends that a follower has not acknowledged yet.

    It has the last index and the bytes of each append. Invariant: indexes increase from left to
    right; `bytes` is the sum of the sizes. The window is bounded in messages and in bytes; the
    message that crosses the byte limit is still sent.
    """

    __slots__ = ("_max_bytes", "_max_messages", "_window", "bytes")

    def __init__(self, max_messages: int, max_bytes: int) -> None:
        self._max_messages = max_messages
        self._max_bytes = max_bytes
        self._window: deque[tuple[int, int]] = deque()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._window)

    @property
    def full(self) -> bool:
        """Whether the next append has to wait for an acknowledgement."""
        return len(self._window) >= self._max_messages or self.bytes >= self._max_bytes

    def add(self, last_index: int, size: int) -> None:
        """Record an append of `size` bytes whose last entry is `last_index`."""
        self._window.append((last_index, size))
        self.bytes += size

    def free_to(self, index: int) -> None:
        """Forget the appends that an acknowledgement of `index` covers."""
        window = self._window
        while window and window[0][0] <= index:
            self.bytes -= window.popleft()[1]

    def clear(self) -> None:
        """Forget all appends, before probing the follower again."""
        self._window.clear()
        self.bytes = 0


class ProgressState(IntEnum):
    """How appends are sent to the follower."""

    PROBE = 0
    """It is unknown where the logs diverge: one append per heartbeat, until one is accepted."""
    REPLICATE = 1
    """The logs match at `match`: appends are pipelined, up to the in-flight limits."""
    SNAPSHOT = 2
    """The entries that the follower needs are compacted, so it needs a snapshot."""


class ProgressStatus(NamedTuple):
    """A copy of one follower's replication `Progress`, for status reports."""

    state: ProgressState
    match: int
    next: int
    is_learner: bool
    recent_active: bool
    pending_snapshot: int
    inflight: int


class Progress:
    """nextIndex and matchIndex of figure 2, with the state of the flow to the follower.

    Invariants: `match < next`. The follower's log equals the leader's up to `match`, durably. In
    PROBE `probe_sent` says that an append is unanswered; in SNAPSHOT `pending_snapshot` is the
    index that was sent and `next` is past it; in REPLICATE `next` is past the last entry sent.
    `transferring` means that the driver has not reported the end of the last snapshot yet; that is
    possible in any state, since the follower may have acknowledged it already. `catching_up` lasts
    from a snapshot until the follower has acknowledged all committed entries.
    """

    __slots__ = (
        "catching_up",
        "inflights",
        "is_learner",
        "match",
        "next",
        "pending_snapshot",
        "probe_sent",
        "recent_active",
        "state",
        "transferring",
    )

    def __init__(self, next_index: int, inflights: Inflights) -> None:
        self.state = ProgressState.PROBE
        self.match = 0
        self.next = next_index
        self.inflights = inflights
        self.is_learner = False
        self.recent_active = False
        self.pending_snapshot = 0
        self.probe_sent = False
        self.transferring = False
        self.catching_up = False

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.probe_sent = False
        self.pending_snapshot = 0
        self.inflights.clear()

    def become_probe(self) -> None:
        """Search for the point where the logs diverge, from `match` or a snapshot just sent."""
        snapshot = self.pending_snapshot
        self._enter(ProgressState.PROBE)
        self.next = max(self.match, snapshot) + 1

    def become_replicate(self) -> None:
        """Stream appends from `match`, which the follower has acknowledged."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Enter the state SNAPSHOT: a snapshot at `index` is being sent to the follower."""
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.transferring = self.catching_up = True

    @property
    def needed_after(self) -> int:
        """The index after which the follower still needs entries, as far as is known."""
        if self.state is ProgressState.REPLICATE:
            return self.match
        return self.next - 1

    @property
    def paused(self) -> bool:
        """Whether further appends to the follower must wait for a response or a snapshot."""
        if self.state is ProgressState.REPLICATE:
            return self.inflights.full
        return self.state is ProgressState.SNAPSHOT or self.probe_sent

    def sent(self, last_index: int, size: int) -> None:
        """Account for an append whose last entry is `last_index`, or an empty one (`size` 0)."""
        if self.state is ProgressState.REPLICATE:
            if size:
                self.next = last_index + 1
                self.inflights.add(last_index, size)
        elif self.state is ProgressState.PROBE:
            self.probe_sent = True

    def maybe_update(self, index: int) -> bool:
        """Raise the follower's match index to an acknowledged `index`; False if it is not new."""
        self.next = max(self.next, index + 1)
        if index <= self.match:
            return False
        self.match = index
        self.probe_sent = False
        return True

    def maybe_decrement(self, rejected: int, hint: int) -> bool:
        """Lower the follower's next index after a rejected append; False if that is outdated.

        In REPLICATE a rejection means that an append was lost: all after `match` is sent again. In
        PROBE only the last append sent counts. A rejection of an acknowledged entry is outdated, or
        comes from a member that lost its disk, and must be ignored.
        """
        if rejected <= self.match:
            return False
        if self.state is ProgressState.REPLICATE:
            self.next = self.match + 1
            return True
        if self.state is not ProgressState.PROBE or self.next - 1 != rejected:
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.probe_sent = False
        return True

    def status(self) -> ProgressStatus:
        """Return a copy of the follower's progress for status reports."""
        return ProgressStatus(
            state=self.state,
            match=self.match,
            next=self.next,
            is_learner=self.is_learner,
            recent_active=self.recent_active,
            pending_snapshot=self.pending_snapshot,
            inflight=len(self.inflights),
        )
