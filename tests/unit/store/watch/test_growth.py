"""Twice the watchers or events take twice the steps, whatever ranges are watched."""

from collections import deque
from collections.abc import Callable, Iterator
from hashlib import sha256

import pytest

from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.watch import intervals
from pykvd.store.watch.hub import Hub
from pykvd.store.watch.watcher import Selector, Watcher
from tests.harness.steps import assert_linear, count_steps
from tests.unit.store.mvcc.disk import Disk, put_alone
from tests.unit.store.watch.sessions import RecordingSession

KINDS: dict[str, Callable[[int], tuple[bytes, bytes]]] = {
    "keys": lambda number: (b"%06d" % number, b""),
    "prefixes": lambda number: (b"%06d" % number, b"%06d" % (number + 1)),
    "ranges": lambda number: (b"%06d" % number, b"%06d" % (number + 2)),
    "ranges from one key": lambda number: (b"0", b"%06d" % number),
    "ranges without an end": lambda number: (b"%06d" % number, b"\0"),
}
SIZE = 300


@pytest.fixture(autouse=True)
def fixed_ranks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The shape of the tree follows from hashes, which differ from process to process."""

    def rank(place: object) -> int:
        return int.from_bytes(sha256(repr(place).encode()).digest())

    monkeypatch.setattr(intervals, "hash", rank, raising=False)


@pytest.fixture
def disk() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.remove()


class Watched:
    """A hub with watchers of one kind; `turn` runs what is scheduled."""

    def __init__(self, disk: Disk, kind: str, count: int, start: int = 0) -> None:
        self.store = disk.store
        self.scheduled: deque[Callable[[], None]] = deque()
        self.hub = Hub(
            disk.store,
            header=HeaderEncoder(1, 2).at,
            schedule=self.scheduled.append,
            fragment_bytes=1 << 20,
        )
        self.session = RecordingSession()
        self.watchers = [
            Watcher(self.session, number, selector(kind, number), start=start)
            for number in range(count)
        ]

    def add(self) -> None:
        for watcher in self.watchers:
            self.hub.add(watcher)

    def remove(self) -> None:
        for watcher in self.watchers:
            self.hub.remove(watcher)

    def put(self, key: bytes, count: int) -> None:
        for _ in range(count):
            self.hub.notify(self.store.revision + 1, [put_alone(self.store, key, b"v")])
        self.hub.flush()

    def catch_up(self) -> None:
        while self.scheduled:
            self.scheduled.popleft()()


def selector(kind: str, number: int) -> Selector:
    return (*KINDS[kind](number), False, False, False)


@pytest.mark.parametrize("kind", KINDS)
def test_adding_and_removing_watchers_takes_nearly_linear_time(disk: Disk, kind: str) -> None:
    """Up to the logarithm of a tree's depth, which is no more than a tenth here."""

    def steps(size: int, what: str) -> int:
        watched = Watched(disk, kind, size)
        adding = count_steps(watched.add)
        return adding if what == "add" else count_steps(watched.remove)

    for what in ("add", "remove"):
        assert steps(4 * SIZE, what) < 6 * steps(SIZE, what)


@pytest.mark.parametrize("kind", ["keys", "prefixes", "ranges"])
def test_the_cost_of_an_event_barely_grows_with_watchers_of_other_keys(
    disk: Disk, kind: str
) -> None:
    def steps(size: int) -> int:
        watched = Watched(disk, kind, size)
        watched.add()
        return count_steps(lambda: watched.put(b"000007", 100))

    # A tree that is two levels deeper by chance looks at a few more ranges.
    assert steps(8 * SIZE) < 2 * steps(SIZE)


def test_delivering_events_takes_linear_time(disk: Disk) -> None:
    def work(size: int) -> Callable[[], object]:
        watched = Watched(disk, "ranges", 50)
        watched.add()
        return lambda: watched.put(b"000007", size)

    assert_linear(work, SIZE)


def test_catching_up_many_watchers_takes_linear_time(disk: Disk) -> None:
    """With many more watchers than a slice serves."""
    put_alone(disk.store, b"000007", b"v")

    def work(size: int) -> Callable[[], object]:
        watched = Watched(disk, "keys", size, start=2)
        watched.add()
        return watched.catch_up

    assert_linear(work, 3000)
