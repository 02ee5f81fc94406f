"""The watchers of v2 keys, and a history of the last events."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Protocol

from pykvd.api.v2.changes import ENDINGS
from pykvd.api.v2.errors import EVENT_INDEX_CLEARED, V2Error
from pykvd.api.v2.nodes import ROOT

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pykvd.api.v2.changes import V2Event

#: The number of past events that are kept for v2 watches, as in etcd.
CAPACITY = 1000


class WatchListener(Protocol):
    """The client's side of a v2 watch; `keys.V2Watch` implements it."""

    def deliver(self, event: V2Event) -> None:
        """Send a matching event to the client."""

    def recheck(self) -> None:
        """End the watch if a change of users or roles has revoked its permission."""


@dataclass(slots=True, eq=False)
class V2Watcher:
    """A v2 watch for events at `path`, and below it if `recursive`, from index `since` on.

    Only a `stream` gets more than one event. `listener` is None unless the watch is running.
    """

    path: str
    recursive: bool
    stream: bool
    since: int
    listener: WatchListener | None = None


class V2Watches:
    """All v2 watchers of a member, and the recent events from which a watch can start."""

    def __init__(self) -> None:
        self.history: deque[V2Event] = deque(maxlen=CAPACITY)
        self._watchers: dict[str, dict[V2Watcher, None]] = {}
        #: The index at which the cluster began after a restore or --force-new-cluster; 0 if there
        #: was none. Events up to that index may be lost.
        self.recovered_at = 0

    @property
    def count(self) -> int:
        """The number of waiting watchers."""
        return sum(map(len, self._watchers.values()))

    def add(self, watcher: V2Watcher) -> None:
        """Add a watcher."""
        self._watchers.setdefault(watcher.path, {})[watcher] = None

    def past(self, watcher: V2Watcher, index: int) -> list[V2Event]:
        """Return the past events for a watcher; only the first unless it is a stream.

        `index` is the store's. Raises V2Error if the history does not go back far enough.
        """
        history = self.history
        oldest = max(self.recovered_at + 1, history[0].index if len(history) == CAPACITY else 0)
        if watcher.since < oldest:
            cause = f"the requested history has been cleared [{oldest}/{watcher.since}]"
            raise V2Error(EVENT_INDEX_CLEARED, cause, index)
        late = (event for event in history if event.index >= watcher.since)
        found = (event for event in late if _concerns(event, watcher))
        return list(islice(found, None if watcher.stream else 1))

    def remove(self, watcher: V2Watcher) -> None:
        """Forget a watcher, if it still waits."""
        there = self._watchers.get(watcher.path, {})
        there.pop(watcher, None)
        if not there:
            self._watchers.pop(watcher.path, None)

    def recheck(self) -> None:
        """Have all watchers check their permission."""
        for watcher in [each for there in self._watchers.values() for each in there]:
            if watcher.listener is not None:
                watcher.listener.recheck()

    def notify(self, event: V2Event, removed: Iterable[str]) -> None:
        """Deliver a new event; `removed` are the paths that it deleted, children first.

        A stream on a deleted path gets the event twice, as in etcd, since programs may rely on it.
        """
        self.history.append(event)
        if event.refresh or not self._watchers:
            return
        for path in filter(self._watchers.__contains__, removed):
            self._notify(path, event, forced=True)
        path = ""
        self._notify(ROOT, event, forced=False)
        for name in event.key.split("/")[1:]:
            path += "/" + name
            self._notify(path, event, forced=False)

    def _notify(self, path: str, event: V2Event, *, forced: bool) -> None:
        at_path = path == event.key
        if not at_path and _hides(path, event.key):
            return
        for watcher in list(self._watchers.get(path, ())):
            if (watcher.recursive or at_path or forced) and event.index >= watcher.since:
                if not watcher.stream:
                    self.remove(watcher)
                if watcher.listener is not None:
                    watcher.listener.deliver(event)


def _concerns(event: V2Event, watcher: V2Watcher) -> bool:
    """Whether a past event matches the watcher."""
    if event.refresh:
        return False
    if event.key == watcher.path:
        return True
    if watcher.recursive and event.key.startswith(watcher.path.rstrip("/") + "/"):
        return True
    ended = event.action in ENDINGS and event.previous and event.previous.get("dir")
    return bool(ended) and watcher.path.startswith(event.key + "/")


def _hides(watched: str, key: str) -> bool:
    """Whether a key is in a hidden directory below the watched path."""
    return len(watched) <= len(key) and "/_" in "/" + key[len(watched) :].lstrip("/")
