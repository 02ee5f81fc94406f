"""A store with a watch hub, whose scheduled steps the test runs."""

from collections import deque
from typing import TYPE_CHECKING

from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.watch.hub import Hub
from pykvd.store.watch.watcher import Selector, Watcher
from tests.unit.store.mvcc.disk import Disk
from tests.unit.store.watch.sessions import RecordingSession

if TYPE_CHECKING:
    from collections.abc import Callable

ALL: Selector = (b"\x00", b"\x00", False, False, False)
ALL_WITH_PREVIOUS: Selector = (b"\x00", b"\x00", False, False, True)
FRAGMENT_BYTES = 2000


class Server:
    """A store with a hub; `turn` is one turn of the event loop."""

    def __init__(self) -> None:
        self.disk = Disk(recent_bytes=1 << 16)
        self.scheduled: deque[Callable[[], None]] = deque()
        self.hub = Hub(
            self.disk.store,
            header=HeaderEncoder(1, 2).at,
            schedule=self.scheduled.append,
            fragment_bytes=FRAGMENT_BYTES,
        )
        self._ids = 0

    def put(self, *keys: bytes, size: int = 1) -> None:
        """Put all keys in one revision, without a flush."""
        self.disk.store.begin()
        for key in keys:
            self.disk.store.put(key, bytes(size), 0)
        self.hub.notify(self.disk.store.revision + 1, self.disk.store.end())

    def delete(self, key: bytes) -> None:
        self.disk.store.begin()
        self.disk.store.delete(key)
        self.hub.notify(self.disk.store.revision + 1, self.disk.store.end())

    def watch(
        self,
        session: RecordingSession,
        start: int = 0,
        selector: Selector = ALL,
        fragment: bool = False,
    ) -> Watcher:
        self._ids += 1
        watcher = Watcher(session, self._ids, selector, start=start, fragment=fragment)
        self.hub.add(watcher)
        return watcher

    def turn(self) -> None:
        for _ in range(len(self.scheduled)):
            self.scheduled.popleft()()

    def settle(self) -> None:
        while self.scheduled:
            self.turn()

    def compact(self, revision: int) -> None:
        self.disk.store.compact(revision)
        for _ in self.disk.store.sweep(100, self.disk.store.sweepable):
            pass


def revisions(session: RecordingSession) -> list[int]:
    return [event.kv.mod_revision for each in session.responses for event in each.events]
