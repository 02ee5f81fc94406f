"""Watchers, and the index that finds those of a key.

Watchers with the same selector form one `WatcherGroup`, so that an event is matched and encoded
only once for all of them. Prefix ranges, by far the most common kind, are found in a dict of
prefixes, with one look-up per length. Other ranges are in a tree, and so are the prefixes for whose
length the dict has no room.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.watch.intervals import Intervals

if TYPE_CHECKING:
    from pykvd.store.mvcc.slow_readers import RevisionPin

#: `may_match` checks at most this many groups of watchers, which takes about a millisecond; with
#: more it assumes a match.
SEARCHED_MAX = 10_000
#: The index keeps watched prefixes in a dict, with at most this many different lengths. Finding the
#: watchers of a changed key takes one look-up for each length. This many look-ups cost about as
#: much as a search of the tree, in which the index keeps the other watched ranges.
PREFIX_LENGTHS_MAX = 32


class Selector(NamedTuple):
    """The events that a watcher wants, and whether with their previous values."""

    key: bytes
    end: bytes
    no_put: bool = False
    no_delete: bool = False
    prev_kv: bool = False


class WatchSession(Protocol):
    """The stream that a watcher belongs to."""

    @property
    def congested(self) -> bool:
        """Whether the client reads too slowly to get more now."""

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Send `count` WatchResponses that include their gRPC prefixes."""

    def compacted(self, watcher: "Watcher", compact_revision: int) -> None:
        """Tell the client that a watcher needs compacted revisions, and gets no more events."""


class Watcher:
    """One watch of one stream.

    Invariant: all matching events before revision `next` have been sent, and none from it on.
    """

    __slots__ = (
        "active",
        "fragment",
        "id",
        "next",
        "noted",
        "pin",
        "progress_notify",
        "selector",
        "session",
        "start",
        "synced",
    )

    def __init__(
        self,
        session: WatchSession,
        watch_id: int,
        selector: Selector,
        *,
        start: int,
        fragment: bool = False,
        progress_notify: bool = False,
    ) -> None:
        self.session = session
        self.id = watch_id
        self.selector = selector
        #: The requested start revision, 0 for none.
        self.start = start
        self.next = start
        self.fragment = fragment
        self.progress_notify = progress_notify
        self.synced = False
        self.active = True
        #: Whether events were sent to this watcher since its last periodic progress notification
        #: was due.
        self.noted = False
        #: A pin that keeps the watcher's history, with the previous values, readable until the hub
        #: has sent the events that a compaction wants to remove.
        self.pin: RevisionPin | None = None


class WatcherGroup:
    """The watchers with the same selector, and their events in the current loop iteration."""

    __slots__ = (
        "end",
        "filters",
        "key",
        "no_delete",
        "no_put",
        "pending",
        "prev_kv",
        "revisions",
        "watchers",
    )

    def __init__(self, selector: Selector) -> None:
        self.key, self.end, self.no_put, self.no_delete, self.prev_kv = selector
        self.filters = self.no_put or self.no_delete
        self.watchers: dict[Watcher, None] = {}
        #: The group's encoded events that wait to be sent, in order, and the revision of each.
        self.pending: list[bytes] = []
        self.revisions: list[int] = []

    def wants(self, record_id: int) -> bool:
        """Whether the filters accept an event of this kind."""
        return not (self.no_delete if record_id & TOMBSTONE else self.no_put)

    def select(self, ids: list[int], keys: list[bytes]) -> list[int]:
        """Return the positions of the events that are in the group's range and pass its filters."""
        first = self.key
        end = self.end or self.key + b"\0"
        endless = self.end == FROM_KEY
        found = [at for at, key in enumerate(keys) if first <= key and (endless or key < end)]
        return [at for at in found if self.wants(ids[at])] if self.filters else found


class WatcherSet:
    """A set of watchers, grouped by selector, that finds the groups which watch a key."""

    def __init__(self) -> None:
        self.groups: dict[Selector, WatcherGroup] = {}
        self._exact: dict[bytes, list[WatcherGroup]] = {}
        self._prefix: dict[bytes, list[WatcherGroup]] = {}
        self._lengths: Counter[int] = Counter()
        self._others: Intervals[WatcherGroup] = Intervals()
        #: The number of groups that watch a range instead of a single key.
        self._ranges = 0

    def __len__(self) -> int:
        return sum(len(group.watchers) for group in self.groups.values())

    def __iter__(self) -> Iterator[Watcher]:
        for group in self.groups.values():
            yield from group.watchers

    def add(self, watcher: Watcher) -> None:
        """Add a watcher."""
        group = self.groups.get(watcher.selector)
        if group is None:
            group = self.groups[watcher.selector] = WatcherGroup(watcher.selector)
            self._insert(group)
        group.watchers[watcher] = None

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher, which must be in this set."""
        group = self.groups[watcher.selector]
        del group.watchers[watcher]
        if group.watchers:
            return
        del self.groups[watcher.selector]
        prefix = _prefix_of(group)
        if not group.end:
            _remove(self._exact, group.key, group)
            return
        self._ranges -= 1
        if prefix is None or group not in self._prefix.get(prefix, ()):
            self._others.remove(group.key, group.end, group)
        else:
            _remove(self._prefix, prefix, group)
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def _insert(self, group: WatcherGroup) -> None:
        prefix = _prefix_of(group)
        if not group.end:
            self._exact.setdefault(group.key, []).append(group)
            return
        self._ranges += 1
        if prefix is None or not self._has_room_for(len(prefix)):
            self._others.add(group.key, group.end, group)
        else:
            self._prefix.setdefault(prefix, []).append(group)
            self._lengths[len(prefix)] += 1

    def _has_room_for(self, length: int) -> bool:
        return length in self._lengths or len(self._lengths) < PREFIX_LENGTHS_MAX

    def match(self, key: bytes) -> Sequence[WatcherGroup]:
        """The groups whose range contains `key`."""
        found = self._exact.get(key)
        if not self._ranges:
            return found or ()
        groups = list(found) if found else []
        for length in self._lengths:
            if length <= len(key) and (found := self._prefix.get(key[:length])):
                groups += found
        groups += self._others.containing(key)
        return groups

    def may_match(self, lowest: bytes, highest: bytes) -> bool:
        """Return whether any group may watch a key from `lowest` to `highest`; False is certain."""
        return len(self.groups) > SEARCHED_MAX or any(
            key <= highest and (end == FROM_KEY or (end or key + b"\0") > lowest)
            for key, end, _, _, _ in self.groups
        )


def _prefix_of(group: WatcherGroup) -> bytes | None:
    """The prefix that a range selects, or None for another kind of range."""
    if group.end == FROM_KEY:
        return b"" if group.key == FROM_KEY else None
    return group.key if prefix_end(group.key) == group.end else None


def _remove(groups: dict[bytes, list[WatcherGroup]], key: bytes, group: WatcherGroup) -> None:
    groups[key].remove(group)
    if not groups[key]:
        del groups[key]
