"""A member's copy of the v2 data, built from v3 keys in the order of their revisions."""

from __future__ import annotations

import json
from collections import Counter
from typing import TYPE_CHECKING, Any, NamedTuple

from pykvd.api.v2 import records
from pykvd.api.v2.nodes import Expiry, Fields, Node, Tree, describe_expiry
from pykvd.api.v2.watches import V2Watches
from pykvd.common.steps import STEP, Budget, Work, finish

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from pykvd.api.v2.changes import V2Event

#: The v2 index of an empty store: a new etcd has already used three for its own data.
FIRST_INDEX = 3

#: The work that applying one changed v3 key counts for in a `Budget`, which decides when to pause
#: for the event loop.
_RECORD = 4
_UNREADABLE = (ValueError, KeyError, TypeError, AttributeError)


class Record(NamedTuple):
    """A v3 key after a change; `value` is None when it was deleted."""

    key: bytes
    value: bytes | None
    revision: int


class State:
    """A member's in-memory copy of the v2 data: the tree, the watches and the users.

    `clock` is the loop's clock; `stamp(seconds)` formats the wall-clock time `seconds` from now. A
    TTL counts from when this member received it, so it does not depend on other members' clocks.

    v3 commands such as `revert` and `import` may write or delete any of the keys. They can bring
    back old events, which do not lower the index, and nodes whose lease has ended.
    """

    def __init__(self, clock: Callable[[], float], stamp: Callable[[float], str]) -> None:
        self._clock = clock
        self._stamp = stamp
        self.tree = Tree()
        self.watches = V2Watches()
        #: The mod revision of each v3 key that stores a v2 event, user or role.
        self.revisions: dict[bytes, int] = {}
        #: The index of the event that each v3 key stores.
        self._events: dict[bytes, int] = {}
        #: The leases that have a key below `records.LEASES`, whose deletion will expire their node.
        #: In a mirror's destination that key has no v3 lease, and the mirror deletes it.
        self.live_leases: set[int] = set()
        #: The leases of the nodes that have arrived since the last `take_orphans`.
        self._arrived: list[int] = []
        #: The v2 users, roles and the `enabled` switch, by their key without the `auth/` prefix.
        self.auth: dict[str, Any] = {}
        #: The number of requests of each v2 action, for `/v2/stats/store`.
        self.counts: Counter[str] = Counter()

    @property
    def auth_enabled(self) -> bool:
        """Whether v2 requests need v2 permissions."""
        return self.auth.get("enabled") is True

    @property
    def stored_index(self) -> int:
        """The v2 API's change counter (index), computed from stored data so that members agree.

        It is the index of the newest stored event, or the one at which a restored cluster began, if
        that is higher. If a v3 command has deleted the newest events, `tree.index` still counts
        them, and so is higher than this until the next v2 change.
        """
        return max(FIRST_INDEX, self.watches.recovered_at, *self._events.values())

    def take_orphans(self) -> list[int]:
        """Return the leases of new nodes that came without a lease's key, as in an import."""
        orphans = [lease for lease in self._arrived if lease not in self.live_leases]
        self._arrived = []
        return orphans

    def expiry_in(self, seconds: float) -> Expiry:
        """Return the expiry of a node that has `seconds` left."""
        return Expiry(self._clock() + seconds, self._stamp(seconds))

    def load(self, found: Iterable[Record]) -> list[int]:
        """Rebuild from all present keys; returns the leases that ended in the meantime."""
        self.tree = Tree()
        self.revisions.clear()
        self._events.clear()
        self.live_leases.clear()
        self.auth.clear()
        self.watches.history.clear()
        events: list[V2Event] = []
        for record in found:
            if record.key.startswith(records.LEASES):
                self._take_lease(record)
            elif record.key.startswith(records.EVENTS) and (event := self._event(record)):
                events.append(event)
            else:
                self._take(record)
        self.watches.recheck()
        events.sort(key=lambda event: event.index)
        self.watches.history.extend(events)
        self.tree.index = max(self.tree.index, self.stored_index)
        return [lease for lease in self.tree.leased if lease not in self.live_leases]

    def apply(self, changed: Iterable[Record]) -> list[int]:
        """Apply the records of one revision; returns the leases that have ended.

        Each change of nodes ends with its event.
        """
        return finish(self.apply_in_steps(changed, Budget(STEP)))

    def apply_in_steps(self, changed: Iterable[Record], budget: Budget) -> Work[list[int]]:
        """Apply one revision's records in steps; between steps a change may be half applied."""
        ended: list[int] = []
        waiting: list[Record] = []
        for record in changed:
            if record.key.startswith(records.EVENTS):
                yield from self._complete(self._new_event(record, waiting), waiting, budget)
                waiting = []
            elif record.key.startswith(records.LEASES):
                self._take_lease(record)
                if record.value is None:
                    ended += _lease_of(record.key)
            else:
                waiting.append(record)
            if budget.spend(1):
                yield
        yield from self._complete(None, waiting, budget)
        return [lease for lease in ended if lease in self.tree.leased]

    def _complete(self, event: V2Event | None, changed: list[Record], budget: Budget) -> Work[None]:
        """Apply one v2 change to the in-memory tree, and deliver its event to the watchers."""
        if event and event.previous:
            self._localise(event.previous, event.key)
        if all(record.value is None for record in changed):
            # Delete a directory's children before the directory itself. Deleting the directory
            # first would remove them all at once, without a pause for the event loop.
            changed.reverse()
        removed = []
        for record in changed:
            if path := self._take(record):
                removed.append(path)
            elif record.key.startswith(records.AUTH):
                self.watches.recheck()
            if budget.spend(_RECORD):
                yield
        if event:
            self._localise(event.node, event.key)
            # After a writer with a lower index, all members continue at the stored one.
            self.tree.index = event.index if event.index >= self.tree.index else self.stored_index
            self.counts[event.action] += 1
            self.watches.notify(event, sorted(removed, reverse=True))

    def _localise(self, fields: Fields, path: str) -> None:
        """Rewrite the expiry time and TTL in a v2 event's node by this member's own clock."""
        node = self.tree.get(path)
        if "expiration" in fields and node and node.expiry:
            fields |= {
                name: value
                for name, value in describe_expiry(node.expiry, self._clock()).items()
                if name in fields
            }

    def _new_event(self, record: Record, changed: list[Record]) -> V2Event | None:
        """Take an event's key; returns its event, unless a v3 command has brought an old one back.

        `changed` has the records since the event before it.
        """
        event = self._event(record)
        if event is None:
            return None
        # A v2 write puts its event after its node, whereas such commands write the events first.
        # Its index may be used: its member has restarted since a revert, or is a mirror's source.
        node_key = records.node_key(event.key)
        if any(each.key == node_key for each in changed):
            return event
        # A mirror may write the node a transaction earlier, which has raised the index already.
        history = self.watches.history
        is_repeated = history and event.index <= history[-1].index
        return event if event.index >= self.tree.index and not is_repeated else None

    def _event(self, record: Record) -> V2Event | None:
        self._note_revision(record)
        try:
            event = records.decode_event(record.value or b"")
        except _UNREADABLE:
            self._events.pop(record.key, None)
            return None
        self._events[record.key] = event.index
        return event

    def _note_revision(self, record: Record) -> None:
        """Note the mod revision that a comparison will find; a deleted key has none."""
        if record.value is None:
            self.revisions.pop(record.key, None)
        else:
            self.revisions[record.key] = record.revision

    def _take_lease(self, record: Record) -> None:
        if record.value is not None:
            self.live_leases.update(_lease_of(record.key))
        else:
            self.live_leases.difference_update(_lease_of(record.key))

    def _take(self, record: Record) -> str:
        """Apply a changed node, user or role; returns the path of a node that was removed."""
        key = record.key
        value = record.value
        if key.startswith(records.AUTH):
            self._take_auth(record)
        elif key.startswith(records.NODES) and (path := records.node_path(key)):
            if value is None:
                self.tree.remove(path)
                return path
            if node := self._node(path, value):
                self.tree.put(node)
                self.tree.index = max(self.tree.index, node.modified)
                if node.lease:
                    self._arrived.append(node.lease)
        return ""

    def _node(self, path: str, value: bytes) -> Node | None:
        """Decode a node; None if another program wrote something else there."""
        try:
            node = records.decode_node(path, value, None)
            if node.lease:
                node.expiry = self.expiry_in(records.seconds_left(value))
        except _UNREADABLE:
            return None
        return node

    def _take_auth(self, record: Record) -> None:
        name = record.key[len(records.AUTH) :].decode(errors="replace")
        self._note_revision(record)
        self.auth.pop(name, None)
        if record.value is not None:
            try:
                self.auth[name] = json.loads(record.value)
            except ValueError:
                return


def _lease_of(key: bytes) -> list[int]:
    try:
        return [int(key[len(records.LEASES) :], 16)]
    except ValueError:
        return []
