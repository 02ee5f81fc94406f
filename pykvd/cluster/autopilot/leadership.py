"""Decides when a leader hands over, and to which voter: for its disk, its links or its priority.

Raft keeps a leader for as long as it sends heartbeats, which needs no disk. But a leader applies
only what its own log has, and leases are renewed and expired by what it has applied.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot.changes import majority

if TYPE_CHECKING:
    from collections.abc import Container, Sequence

DEFAULT_PRIORITY = 1
#: Election timeouts for which a slow disk or a higher priority must last before leadership moves.
PAUSE = 10
#: Election timeouts for which a broken link or a very slow log must last before leadership moves.
#: The wait is short, because some client calls are delayed meanwhile.
SHORT_PAUSE = 2
#: A member's log counts as much slower than another's if its syncs take this many times as long.
SLOWER = 5
#: A log whose syncs take less than this fraction of an election timeout never counts as slow.
SLOW_SHARE = 0.02
#: A log whose syncs take this fraction of an election timeout counts as very slow: a lease renewal
#: that waits for two syncs then takes four heartbeats.
VERY_SLOW_SHARE = 0.2


class Report(NamedTuple):
    """What a member tells the leader about its disks, links and priority. Times are seconds."""

    priority: int = DEFAULT_PRIORITY
    log_wait: float = 0.0
    """How long the oldest unfinished write of the log has been waiting."""
    store_wait: float = 0.0
    """How long the oldest unfinished write of the store has been waiting."""
    slowest: float = 0.0
    """The longest recent wait for a write of the log or the store."""
    sync: float | None = None
    """The median of recent syncs of the log; None if there were too few."""
    reaches: Sequence[int] | None = None
    """The voters that the member is connected to; None if that is unknown."""
    stopping: bool = False
    corrupt: bool = False
    """Whether records of the member's store are corrupt, so that it sends no snapshots."""


class Voter(NamedTuple):
    """A voter that has sent the leader its report, as a candidate for taking over."""

    id: int
    report: Report
    caught_up: bool = True

    @property
    def is_fit(self) -> bool:
        """Whether the voter is caught up, intact and not stopping, so that it could lead."""
        return self.caught_up and not (self.report.stopping or self.report.corrupt)


class TransferReason(Enum):
    """The reason for a leadership transfer; the value is the text for the log line."""

    STALLED = "a write to its disk does not finish"
    CORRUPT = "its store is corrupt"
    CUT_OFF = "the other member reaches more voters"
    SLOW = "its disk is much slower"
    PRIORITY = "the other member has a higher --leader-priority"


class Move(NamedTuple):
    """A leadership transfer that the leader should begin: its target and its reason."""

    to: int
    reason: TransferReason


class TransferPolicy:
    """Decides, for one leader in one term, when to transfer leadership and to which voter.

    `timeout` is the election timeout in seconds.
    """

    def __init__(self, member_id: int, timeout: float, failed: Container[int] = ()) -> None:
        """Set up the leadership transfer policy of one leader, given the election `timeout`.

        `failed` has the members that have led lately, and may be in a crash loop.
        """
        self._id = member_id
        self._failed = failed
        self._timeout = timeout
        #: Since when each transfer has been advisable without a break, in the caller's seconds.
        self._since: dict[Move, float] = {}
        self._tried = -float("inf")

    def next_move(
        self, own: Report, others: Sequence[Voter], voters: int, now: float
    ) -> Move | None:
        """Return the leadership transfer to begin now, if any. The leader calls it regularly.

        `voters` is the number of all voters, including those that have not reported.
        """
        candidates = sorted(self._electable(own, others, voters), key=_preference, reverse=True)
        fastest = self._fastest([own, *(each.report for each in candidates)])
        reasons = ((each.id, self._reason(own, each, fastest)) for each in candidates)
        moves = [Move(to, reason) for to, reason in reasons if reason]
        self._since = {move: self._since.get(move, now) for move in moves}
        for move in moves:
            if self._is_due(own, move, now):
                self._tried = now
                return move
        return None

    def _is_due(self, own: Report, move: Move, now: float) -> bool:
        # Writes wait during a leadership transfer, so a failed transfer is not retried at once.
        if move.reason is TransferReason.STALLED:
            return now - self._tried >= self._timeout
        delays_calls = move.reason is TransferReason.CUT_OFF or (
            move.reason is TransferReason.SLOW
            and (own.sync or 0.0) >= VERY_SLOW_SHARE * self._timeout
        )
        if delays_calls and now - self._since[move] < SHORT_PAUSE * self._timeout:
            return False
        urgent = delays_calls or own.corrupt or not (own.priority or move.to in self._failed)
        begun = self._tried if urgent else max(self._since[move], self._tried)
        return now - begun >= PAUSE * self._timeout

    def _electable(self, own: Report, others: Sequence[Voter], voters: int) -> list[Voter]:
        """Return the voters that would win an election if they campaigned now.

        A vote counts only once it is synced, so a member with a stalled log cannot vote.
        """
        reports = {self._id: own} | {each.id: each.report for each in others}
        voting = {each for each, report in reports.items() if report.log_wait < self._timeout}

        def votes(candidate: Voter) -> int:
            reaches = candidate.report.reaches
            if reaches is None:
                return len(voting)
            # Voters that are cut off from this leader send it no report, but can still vote for a
            # candidate that reaches them.
            ours, theirs = self._reach(own, candidate)
            return len(voting & {candidate.id, *reaches} | theirs - ours - reports.keys())

        ready = (each for each in others if each.is_fit)
        return [each for each in ready if each.id in voting and votes(each) >= majority(voters)]

    def _reason(self, own: Report, voter: Voter, fastest: float) -> TransferReason | None:
        other = voter.report
        wait = max(own.log_wait, own.store_wait)
        if wait >= self._timeout:
            return TransferReason.STALLED if other.slowest <= wait / 2 else None
        if own.corrupt:
            return TransferReason.CORRUPT if other.slowest < self._timeout else None
        # The target's syncs must take under half the limit, so that a disk near the limit does not
        # move leadership back and forth.
        limit = max(SLOWER * fastest, SLOW_SHARE * self._timeout)
        ours, theirs = self._reach(own, voter)
        if ours < theirs and self._is_wanted(other):
            return TransferReason.CUT_OFF
        if theirs < ours or not self._is_wanted(other) or (other.sync or 0.0) >= limit / 2:
            return None
        if other.sync is not None and (own.sync or 0.0) >= limit:
            return TransferReason.SLOW
        return TransferReason.PRIORITY if other.priority > own.priority else None

    def _reach(self, own: Report, voter: Voter) -> tuple[set[int], set[int]]:
        """Return the other voters that this leader reaches, and those that `voter` reaches."""
        if own.reaches is None or voter.report.reaches is None:
            return set(), set()
        both = {self._id, voter.id}
        return set(own.reaches) - both, set(voter.report.reaches) - both

    def _is_wanted(self, report: Report) -> bool:
        """Return whether a member may be given leadership when there is no emergency."""
        return bool(report.priority) and report.slowest <= self._timeout / 2

    def _fastest(self, reports: Sequence[Report]) -> float:
        """Return the lowest log sync latency among the members that may be given leadership.

        Comparing every member with this one figure keeps leadership from moving in a circle.
        """
        known = (each.sync for each in reports if self._is_wanted(each))
        return min((each for each in known if each is not None), default=float("inf"))


def _preference(voter: Voter) -> tuple[int, float, int]:
    report = voter.report
    # The median sync time does not show a sync that hangs now, so the current wait counts too.
    return report.priority, -max(report.sync or 0.0, report.log_wait), -voter.id
