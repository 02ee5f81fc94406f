"""Long work as generators, so that the event loop can run between two steps of it.

A step is bounded by items and bytes, not by a clock: the code that does the work stays pure, and
its result does not depend on where it pauses. The caller decides how many steps run in one loop
iteration.
"""

import io
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import accumulate
from typing import Final, TypeVar

T = TypeVar("T")

#: A generator that yields after each step of long work, and returns its result.
Work = Generator[None, None, T]

#: Long work is split into steps, between which the event loop can run. A step handles this many
#: items, such as keys, and takes one or two milliseconds.
STEP: Final = 1000
#: Copying this many bytes costs about as much as handling one item.
ITEM_BYTES: Final = 1024
#: Sorting runs in C and is fast, so one uninterrupted step of sorting takes this many times the
#: usual number of items.
_SORTED_STEPS: Final = 4

# The seconds that each kind of work may take in one loop iteration; a step that has begun is
# finished. They add up to 34 ms, for which Raft waits when all kinds are busy.
#: Seconds per loop iteration for the requests of all clients.
REQUESTS_SLICE_S: Final = 0.005
#: Seconds per loop iteration for applying committed entries.
APPLY_SLICE_S: Final = 0.005
#: Seconds per loop iteration for long reads.
READ_SLICE_S: Final = 0.005
#: Seconds per loop iteration for sending watch events.
WATCH_SLICE_S: Final = 0.004
#: Seconds per loop iteration for the requests in the body of one streaming call of the gateway.
GATEWAY_SLICE_S: Final = 0.005
#: Seconds per loop iteration for the messages of one --workers process.
WORKER_SLICE_S: Final = 0.01

#: A long read, or the sending of past watch events, runs for at least this many seconds at a time;
#: less work would not be worth the pause that follows.
SHORTEST_SLICE_S: Final = 0.0005
#: A long read pauses for this many event loop iterations: enough for another client's write to be
#: received, applied and responded to, plus one for a task.
PAUSE_ITERATIONS: Final = 4


class Pause:
    """Interrupts a long read or a replay of watch history, so that other requests are served.

    A request takes several loop iterations, and would wait for a slice in each. So the reader
    leaves these out, or as many as take READ_SLICE_S, and then reads for half as long as they took.
    Its first slice is a whole one, in which most reads end.
    """

    __slots__ = ("_begun", "_left", "slice_s")

    def __init__(self) -> None:
        self._begun = 0.0
        self._left = 0
        #: The seconds for which the paused work may run next; the caller also applies its own
        #: limit, such as WATCH_SLICE_S.
        self.slice_s = READ_SLICE_S

    def begin(self, now: float) -> None:
        """Start a pause for other requests, after a long read has used up its time slice."""
        self._begun = now
        self._left = PAUSE_ITERATIONS

    def lasts(self, now: float) -> bool:
        """Whether a paused long read must skip this loop iteration too; call it once in each."""
        if self._left:
            seconds = now - self._begun
            self._left = self._left - 1 if seconds < READ_SLICE_S else 0
            self.slice_s = max(seconds / 2, SHORTEST_SLICE_S)
        return self._left > 0


class Budget:
    """Tells long work when to yield to the event loop, and tracks the size of its response.

    `fits` may limit that size.
    """

    __slots__ = ("_fits", "_response_bytes", "is_dropped", "left", "step")

    def __init__(self, step: int, fits: Callable[[int], bool] | None = None) -> None:
        self.step = self.left = step
        self._fits = fits
        self._response_bytes = 0
        #: Whether the response has outgrown its limit, so that no more of it is worth reading.
        self.is_dropped = False

    def keep(self, pieces: list[bytes], piece: bytes) -> None:
        """Append a piece of the response to `pieces`, unless the response has grown too large."""
        self._response_bytes += len(piece)
        if self._fits is not None and not self.is_dropped:
            self.is_dropped = not self._fits(self._response_bytes)
        if not self.is_dropped:
            pieces.append(piece)

    def spend(self, items: int, size: int = 0) -> bool:
        """Count handled items and bytes; return True if it is time to yield to the loop."""
        self.left -= items + size // ITEM_BYTES
        if self.left > 0:
            return False
        self.left = self.step
        return True


def finish(work: Generator[object, None, T]) -> T:
    """Run a generator of long work to its end without pausing, and return its result."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result


def fitting(items: list[bytes], size: int) -> int:
    """The number of leading items that fit in `size` bytes; at least one, if there are any."""
    if sum(map(len, items)) <= size:
        return len(items)
    return max(1, bisect_right(list(accumulate(map(len, items))), size))


def portions(items: list[bytes], step: int) -> Iterator[list[bytes]]:
    """Split a list into batches of at most `step` items, and fewer if the items are large."""
    start = 0
    while start < len(items):
        some = items[start : start + step]
        del some[fitting(some, step * ITEM_BYTES) :]
        start += len(some)
        yield some


def joined(pieces: list[bytes], budget: Budget) -> Work[bytes]:
    """Concatenate byte strings, yielding now and then so that the event loop can run.

    No piece may be much larger than a request. The list is consumed.
    """
    size = sum(map(len, pieces))
    if size <= budget.step * ITEM_BYTES:
        return b"".join(pieces)
    # Preallocating the result does not block the event loop: its pages are mapped only as they are
    # written, and `getvalue` does not copy them.
    buffer = io.BytesIO(bytes(size))
    waiting = deque(pieces)
    pieces.clear()
    while waiting:
        if budget.spend(1, buffer.write(waiting.popleft())):
            yield
    return buffer.getvalue()


def in_order(keys: Iterable[bytes], step: int) -> Iterator[list[bytes]]:
    """Sort keys incrementally: yield them in sorted batches, or [] while none is ready yet.

    The keys are taken in the first step. They are sorted in runs, and the runs are merged a bounded
    number of keys at a time.
    """
    runs: list[list[bytes]] = []
    for run in portions(list(keys), _SORTED_STEPS * step):
        if runs:
            yield []
        run.sort()
        runs.append(run)
    if len(runs) == 1:
        yield from portions(runs[0], step)
        return
    starts = [0] * len(runs)
    share = max(1, _SORTED_STEPS * step // max(1, len(runs)))
    while left := [position for position, run in enumerate(runs) if starts[position] < len(run)]:
        last = min(runs[each][min(starts[each] + share, len(runs[each])) - 1] for each in left)
        merged: list[bytes] = []
        for each in left:
            start, starts[each] = starts[each], bisect_right(runs[each], last, starts[each])
            merged += runs[each][start : starts[each]]
        merged.sort()
        yield from portions(merged, step)
