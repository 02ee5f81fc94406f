"""The times of revisions: samples of (time, newest revision), at most one per second.

A sample is taken with the first change that comes a second or more after the last sample, and has
the revision that was the newest just before that change. So all changes between two samples were
made within a second after the first of them. A state outside of such busy seconds is known exactly,
one inside of them with a resolution of a second.

Times come from the log, hence all members have the same samples. They are from the proposers'
clocks, which may be wrong. A time up to TOLERANCE_NS before the last sample counts as that one's.
An earlier one shows that a clock was wrong, this one or those before: a *break*. The side with more
samples wins and the other's are dropped; until then the times about which the two disagree are
uncertain, as are samples in the future. Changes dated by the wrong clock have no time of their own:
a *vague* sample means that the changes after it were made some time before the next sample.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from struct import Struct

from pykvd.store.mvcc.errors import UncertainTimeError

RESOLUTION_NS = 1_000_000_000
#: Members' clocks that differ by less than this count as agreeing.
TOLERANCE_NS = 10 * RESOLUTION_NS
#: The most (time, revision) samples that are kept: enough for three days with a change every
#: second. The oldest are dropped first.
MAX_SAMPLES = 1 << 18
#: When the time in the (time, revision) samples jumps backwards, the side with more samples is
#: believed, but the later side needs more than this many. Otherwise a wrong clock could win right
#: after the first change, when there are few earlier samples.
FEW = 3
#: If the samples' time goes backwards more often than this, the samples between those jumps are
#: dropped.
MAX_BREAKS = 8
#: The revision of an empty store.
EMPTY = 1

#: A change to the store's table of times, as (key, value); the value None deletes the entry.
Entry = tuple[bytes, bytes | None]

_U64 = Struct(">Q")
#: A flag bit in the revision of a stored (time, revision) sample: the sample replaces those of a
#: wrong clock, so the changes after it have no exact time.
_VAGUE = 1 << 63


class RevisionTimes:
    """Maps times to revisions and back, from samples that are taken at most once per second.

    The samples are in the order of revisions, and except for the breaks also of time.
    """

    def __init__(self) -> None:
        self._times = array("Q")
        self._revisions = array("Q")
        #: The positions of the breaks: samples whose time is earlier than that of the sample before
        #: them.
        self._breaks: list[int] = []
        #: The times of the placeholder samples that stand in for the dropped (time, revision)
        #: samples of a wrong clock.
        self._vague: set[int] = set()

    def __len__(self) -> int:
        return len(self._times)

    def load(self, entries: Iterable[tuple[bytes, bytes]]) -> None:
        """Load the entries of the store's table."""
        samples = [(_U64.unpack(value)[0], _U64.unpack(key)[0]) for key, value in entries]
        self._vague = {time_ns for revision, time_ns in samples if revision & _VAGUE}
        samples = sorted((revision & ~_VAGUE, time_ns) for revision, time_ns in samples)
        self._times = array("Q", [time_ns for _, time_ns in samples])
        self._revisions = array("Q", [revision for revision, _ in samples])
        self._find_breaks(range(1, len(samples)))

    def _find_breaks(self, positions: Iterable[int]) -> None:
        times = self._times
        self._breaks = [each for each in positions if times[each] < times[each - 1]]

    def is_due(self, time_ns: int) -> bool:
        """Whether a change at `time_ns` needs a new (time, revision) sample."""
        if not self._times:
            return True
        for end in (*self._breaks, len(self._times)):
            if -TOLERANCE_NS < time_ns - self._times[end - 1] < RESOLUTION_NS:
                return False
        return True

    def note(self, time_ns: int, revision: int) -> list[Entry]:
        """Take a sample: `revision` was the newest before the change at `time_ns`.

        Returns the changes of the table.
        """
        time_ns = self._unused(time_ns)
        if self._times and time_ns < self._times[-1]:
            self._breaks.append(len(self._times))
        self._times.append(time_ns)
        self._revisions.append(revision)
        entries: list[Entry] = [(_U64.pack(time_ns), _U64.pack(revision))]
        while self._breaks and (outvoted := self._outvoted()):
            entries += self._drop(*outvoted)
        if len(self._breaks) > MAX_BREAKS:
            # The clock has jumped backwards too often. Drop the samples between the jumps, and keep
            # only the first and the last jump, which are enough to delimit the time that is
            # uncertain.
            entries += self._remove(self._breaks[1], self._breaks[-1])
            self._find_breaks((self._breaks[0], self._breaks[1]))
        return entries

    def _unused(self, time_ns: int) -> int:
        """Return the first time from `time_ns` on that no sample uses as its key in the table."""
        times = self._times
        while any(
            bisect_left(times, time_ns, first, last) < bisect_right(times, time_ns, first, last)
            for first, last in self._runs()
        ):
            time_ns += 1
        return time_ns

    def _disputed(self, position: int) -> tuple[int, int]:
        """Return the positions (from, to) of samples that overlap where time jumps backwards."""
        times = self._times
        at = self._breaks.index(position)
        start = self._breaks[at - 1] if at else 0
        end = self._breaks[at + 1] if at + 1 < len(self._breaks) else len(times)
        return (
            bisect_right(times, times[position], start, position),
            bisect_left(times, times[position - 1], position, end),
        )

    def _outvoted(self) -> tuple[int, int] | None:
        """Return which time samples to drop at the clock's last backward jump: the fewer side.

        Returns None while that is undecided.
        """
        position = self._breaks[-1]
        first, last = self._disputed(position)
        before = position - first
        since = last - position
        if since > max(before, FEW):
            return first, position
        if before > since and last < len(self._times):
            return position, last
        return None

    def _drop(self, first: int, last: int) -> list[Entry]:
        """Drop the samples of a wrong clock, and mark their revisions as having no exact time."""
        revision = self._revisions[first]
        since = self._unused(self._times[first - 1] + RESOLUTION_NS) if first else 0
        entries = self._remove(first, last)
        if since < self._times[first]:
            self._times.insert(first, since)
            self._revisions.insert(first, revision)
            self._vague.add(since)
            entries.append((_U64.pack(since), _U64.pack(revision | _VAGUE)))
        self._find_breaks(sorted({*self._breaks[:-1], first} - {0}))
        return entries

    def _remove(self, first: int, last: int) -> list[Entry]:
        dropped = self._times[first:last]
        del self._times[first:last], self._revisions[first:last]
        self._vague.difference_update(dropped)
        return [(_U64.pack(time_ns), None) for time_ns in dropped]

    def forget(self, revision: int) -> list[Entry]:
        """Drop samples that revisions from `revision` on do not need; returns the table's changes.

        Above MAX_SAMPLES the oldest are dropped too.
        """
        kept_from = max(0, bisect_right(self._revisions, revision) - 1)
        if self._breaks:
            # Keep the samples on both sides of a backward jump in time until it is decided which
            # clock was wrong.
            kept_from = min(kept_from, self._disputed(self._breaks[0])[0])
        kept_from = max(kept_from, len(self._times) - MAX_SAMPLES)
        self._breaks = [each - kept_from for each in self._breaks if each > kept_from]
        return self._remove(0, kept_from)

    def newest_first(self) -> Iterator[int]:
        """Yield the times of the samples, from the newest revision to the oldest."""
        return reversed(self._times)

    def next_to_go(self) -> tuple[int, int] | None:
        """Return the oldest sample, as (time, revision), if the next sample would push it out.

        Returns None while there is room for more samples, or if clocks disagree about the oldest.
        """
        if len(self._times) < MAX_SAMPLES or self._times[0] in self._vague:
            return None
        if self._breaks and not self._disputed(self._breaks[0])[0]:
            return None
        return self._times[0], self._revisions[0]

    def revision_at(self, time_ns: int, newest: int, now_ns: int) -> int | None:
        """Return the store's revision at `time_ns`, given that it is `newest` at `now_ns`.

        Returns None for times before the first sample. Raises UncertainTimeError if clocks
        disagreed about the time.
        """
        times = self._times
        revisions = self._revisions
        end = len(self._times)
        for first, last in self._uncertain(now_ns):
            since = times[first - 1] + RESOLUTION_NS if first else 0
            if since <= time_ns and (last == end or time_ns < times[last]):
                raise UncertainTimeError
        candidates = ((bisect_right(times, time_ns, *run), run[1]) for run in self._runs())
        following = next((at for at, run_end in candidates if at < run_end), end)
        if not following:
            oldest = revisions[0] if revisions else newest
            return oldest if oldest <= EMPTY else None
        sample = following - 1
        at_next = revisions[following] if following < end else newest
        if times[sample] in self._vague and revisions[sample] != at_next:
            raise UncertainTimeError
        return revisions[sample] if time_ns < times[sample] + RESOLUTION_NS else at_next

    def _uncertain(self, now_ns: int) -> Iterator[tuple[int, int]]:
        """The ranges (from, to) of samples of which some are from a wrong clock."""
        yield from map(self._disputed, self._breaks)
        end = len(self._times)
        if end and self._times[-1] > now_ns + TOLERANCE_NS:
            start = self._breaks[-1] if self._breaks else 0
            yield bisect_right(self._times, now_ns, start, end), end

    def _runs(self) -> Iterator[tuple[int, int]]:
        """Yield the position ranges of the time samples between backward jumps of the clock."""
        if self._times:
            yield from zip((0, *self._breaks), (*self._breaks, len(self._times)), strict=True)

    def time_of(self, revision: int, now_ns: int) -> int | None:
        """The time of an existing revision, at most a second too early; None if it is unknown."""
        sample = bisect_left(self._revisions, revision) - 1
        if sample < 0 or self._times[sample] in self._vague:
            return None
        if any(first <= sample < last for first, last in self._uncertain(now_ns)):
            return None
        return self._times[sample]
