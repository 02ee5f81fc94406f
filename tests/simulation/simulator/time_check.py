"""Does the timeline tell the truth, within its resolution of a second?

While all clocks agree, the time of a revision is the time of day of the member that proposed it, or
that of an earlier revision where that is later: the timeline does not go back when clocks do.

When one is wrong by more than that, answers are right but for what the other clocks differ by, or
they say that nothing certain is known. Only a member that has not heard a majority of clocks since
its start may date by its wrong one, as `docs/reference/cli-details.md` says.
"""

from __future__ import annotations

from bisect import bisect_right
from itertools import accumulate, starmap
from typing import TYPE_CHECKING, NamedTuple

from pykvd.api.v3.timeline import UNCERTAIN
from pykvd.common.etcd.errors import Failure
from pykvd.store.mvcc.revision_times import RESOLUTION_NS, TOLERANCE_NS
from tests.simulation.simulator.operation import Method, Operation, Outcome
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.simulation.simulator.clocks import Clocks


class Times(NamedTuple):
    """When each revision was made, in nanoseconds; never earlier than the one before."""

    of: Sequence[int]
    drift_ns: int = 0
    """How wrong they may be."""
    certain: bool = True
    """Whether the timeline has to know them."""
    uncorrected: Sequence[int] = ()
    """Like `of`, with the wrong times that no majority could correct; empty if there are none."""

    def newest(self, time_ns: int) -> int:
        """The newest revision at a time; 1 is there from the beginning."""
        return max(1, bisect_right(self.of, time_ns) - 1)


def times_by(clocks: Clocks, proposed: Sequence[tuple[int, int]]) -> Times:
    """The times of revisions, given who proposed each and what that member's clock showed."""
    if clocks.agree:
        shown = [time_ns for _, time_ns in proposed]
        # In the log, a proposal that was delayed looks like one from a clock that is behind.
        pairs = zip(_lags(shown), _lags(list(starmap(clocks.right, proposed))), strict=True)
        is_delayed = any(lag - delay < TOLERANCE_NS <= lag for lag, delay in pairs)
        return Times(list(accumulate(shown, max)), certain=not is_delayed)
    right = list(accumulate(starmap(clocks.right, proposed), max))
    wrong = list(accumulate(starmap(clocks.uncorrected, proposed), max))
    return Times(right, clocks.drift_ns, certain=False, uncorrected=wrong if wrong != right else ())


def _lags(times: Sequence[int]) -> list[int]:
    """How far each time is behind the latest before it; 0 for a revision without a time."""
    pairs = zip(accumulate(times, max), times, strict=True)
    return [latest - own if own else 0 for latest, own in pairs]


def check_times(history: list[Operation], times: Times, compacted: int) -> None:
    """Check a finished run. Raises Violation."""
    for operation in history:
        try:
            _check(operation, times, compacted)
        except Violation:
            if not times.uncorrected:
                raise
            _check(operation, times._replace(of=times.uncorrected), compacted)


def _check(operation: Operation, times: Times, compacted: int) -> None:
    if operation.method is Method.REVISION_AT:
        _check_revision(operation, times, compacted)
    elif operation.method is Method.TIMES and operation.outcome is Outcome.ANSWERED:
        newest = operation.header_revision
        pairs = zip(operation.request.revisions, operation.response.times_ns, strict=True)
        for revision, time_ns in pairs:
            if revision > newest and time_ns:
                raise Violation(f"{operation} has a time of revision {revision}")
            _check_time(operation, times, compacted, revision, time_ns)


def _check_revision(operation: Operation, times: Times, compacted: int) -> None:
    asked = operation.request.time_ns
    if operation.error == Failure.COMPACTED.text:
        if times.newest(asked - times.drift_ns) > compacted:
            raise Violation(f"{operation} was refused, but is not compacted")
        return
    if operation.error == UNCERTAIN and times.certain:
        raise Violation(f"{operation} was refused, but all clocks agree")
    if operation.outcome is not Outcome.ANSWERED:
        return
    until = times._replace(of=times.of[: operation.header_revision + 1])
    earliest = until.newest(asked - RESOLUTION_NS - times.drift_ns)
    latest = until.newest(asked + times.drift_ns)
    answer = operation.response
    if not earliest <= answer.revision <= latest:
        raise Violation(f"{operation} tells {answer.revision}, not {earliest} to {latest}")
    _check_time(operation, times, compacted, answer.revision, answer.time_ns)


def _check_time(
    operation: Operation, times: Times, compacted: int, revision: int, time_ns: int
) -> None:
    if not time_ns:
        known = compacted < revision <= operation.header_revision and revision > 1
        if known and times.certain:
            raise Violation(f"{operation} does not know when revision {revision} was made")
        return
    made, drift_ns = times.of[revision], times.drift_ns
    if not made - RESOLUTION_NS - drift_ns < time_ns <= made + drift_ns:
        raise Violation(f"{operation} tells {time_ns} of revision {revision}: {made}")
