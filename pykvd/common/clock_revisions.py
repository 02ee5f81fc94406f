"""Converts the time to a revision, at which a recovered cluster begins.

`store/apply/recoveries.py` says why.
"""

#: 2026-01-01 in nanoseconds since the Unix epoch.
_EPOCH_NS = 1_767_225_600 * 10**9
#: The nanoseconds of wall-clock time that `clock_revision` counts as one revision. At this rate
#: revisions stay below 10**14 until 2057, so even clients in Lua, which prints 14 digits of a
#: number, show them exactly.
_NS_PER_REVISION = 10_000


def clock_revision(time_ns: int) -> int:
    """Return a wall-clock time as a revision: in units of 10 microseconds since 2026."""
    return max(0, time_ns - _EPOCH_NS) // _NS_PER_REVISION
