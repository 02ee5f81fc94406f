"""Plans the change that a request makes: checks its conditions and writes nothing."""

from __future__ import annotations

import posixpath
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from pykvd.api.v2.errors import (
    COMPARE_FAILED,
    DIRECTORY_NOT_EMPTY,
    KEY_EXISTS,
    KEY_NOT_FOUND,
    NOT_A_DIRECTORY,
    NOT_A_FILE,
    ROOT_READ_ONLY,
    V2Error,
)
from pykvd.api.v2.nodes import ROOT, Fields, Node, Tree, clean, describe, describe_indexes, to_bytes

if TYPE_CHECKING:
    from pykvd.api.v2.nodes import Expiry

#: Actions whose events mean that a node was removed.
ENDINGS = frozenset({"delete", "compareAndDelete", "expire"})


@dataclass(frozen=True, slots=True)
class KeyRequest:
    """A change requested by a client; `action` is that of the resulting event."""

    action: str
    path: str
    value: str = ""
    is_dir: bool = False
    recursive: bool = False
    in_order: bool = False
    ttl: int | None = None
    refresh: bool = False
    previous_value: str = ""
    previous_index: int = 0
    #: The lease of the expired node; an `expire` request gives it instead of a path.
    lease: int = 0


@dataclass(slots=True)
class V2Event:
    """One change of a v2 node, as watchers get it.

    Each event uses one index. A refresh notifies no watcher.
    """

    action: str
    node: Fields
    previous: Fields | None = None
    refresh: bool = False

    @property
    def index(self) -> int:
        """The store's index after the change."""
        return int(self.node["modifiedIndex"])

    @property
    def key(self) -> str:
        """The path of the changed node."""
        return str(self.node["key"])

    def describe(self) -> Fields:
        """The event as JSON."""
        fields: Fields = {"action": self.action, "node": self.node}
        return fields | ({"prevNode": self.previous} if self.previous else {})


def skipped(index: int) -> V2Event:
    """An event that only takes up an index. It is marked as a refresh, which no watcher gets."""
    return V2Event("set", {"key": ROOT, "modifiedIndex": index}, refresh=True)


@dataclass(slots=True)
class Change:
    """A planned v2 change: its event, the nodes to write, and the subtree to remove."""

    event: V2Event
    puts: list[Node] = field(default_factory=list)
    removed: str = ""
    #: The leases that no node uses after this change, and that can be revoked.
    released: list[int] = field(default_factory=list)

    @property
    def grows(self) -> bool:
        """Whether the change adds a node or lengthens a value."""
        if self.removed:
            return False
        previous = self.event.previous
        if previous is None:
            return True
        return len(to_bytes(self.puts[-1].value)) > len(to_bytes(str(previous.get("value", ""))))


class Planner:
    """Plans one change of `tree`; `lease` and `expiry` are for a node with a TTL.

    `ahead` other changes, which it does not depend on, are written before it.
    """

    def __init__(
        self,
        tree: Tree,
        now: float,
        lease: int = 0,
        expiry: Expiry | None = None,
        ahead: int = 0,
    ) -> None:
        self._tree = tree
        self._now = now
        self._lease = lease
        self._expiry = expiry
        self._next = tree.index + 1 + ahead

    def plan(self, request: KeyRequest) -> Change:
        """Return the change. Raises V2Error."""
        match request.action:
            case "create":
                return self._create(request)
            case "set":
                return self._set(request)
            case "delete":
                return self._delete(request)
            case "compareAndDelete":
                node = self._compared(request)
                return self._remove(request.action, node, named_dir=False)
            case "expire":
                expired = self._tree.leased.get(request.lease)
                if expired is None:
                    raise V2Error(KEY_NOT_FOUND, "", self._tree.index)
                return self._remove(request.action, expired, named_dir=True)
        return self._update(request)

    def _create(self, request: KeyRequest) -> Change:
        path = request.path
        if request.in_order:
            path = clean(f"{path}/{self._next:020}")
        self._refuse_root(path)
        directories = self._missing_directories(path)
        if self._tree.get(path) is not None:
            raise V2Error(KEY_EXISTS, path, self._tree.index)
        return self._written(request, path, directories, None)

    def _set(self, request: KeyRequest) -> Change:
        path = request.path
        try:
            old = self._tree.find(path)
        except V2Error as error:
            if error.code != KEY_NOT_FOUND or request.refresh:
                raise
            return self._create(request)
        self._refuse_root(path)
        if old.is_dir:
            raise V2Error(NOT_A_FILE, path, self._tree.index)
        return self._written(request, path, [], old)

    def _written(
        self, request: KeyRequest, path: str, directories: list[Node], old: Node | None
    ) -> Change:
        """Return the `Change` that creates or replaces a v2 node, without applying it."""
        value = old.value if old and request.refresh else "" if request.is_dir else request.value
        node = Node(path, value, self._next, self._next, {} if request.is_dir else None)
        return self._event(request, node, old, [*directories, node])

    def _update(self, request: KeyRequest) -> Change:
        """Plan an `update` or a `compareAndSwap`; both keep the node's created index."""
        self._refuse_root(request.path)
        if request.action == "compareAndSwap":
            old = self._compared(request)
        else:
            old = self._tree.find(request.path)
            if old.is_dir and request.value:
                raise V2Error(NOT_A_FILE, request.path, self._tree.index)
        value = old.value if request.refresh or old.is_dir else request.value
        # When a directory is updated, etcd keeps its modified index, but shows the new index in the
        # event.
        modified = old.modified if old.is_dir else self._next
        node = Node(old.path, value, old.created, modified, {} if old.is_dir else None)
        return self._event(request, node, old, [node])

    def _event(self, request: KeyRequest, node: Node, old: Node | None, puts: list[Node]) -> Change:
        node.lease = self._lease
        node.expiry = self._expiry
        fields = describe(node, self._now) | {"modifiedIndex": self._next}
        previous = describe(old, self._now) if old else None
        event = V2Event(request.action, fields, previous, request.refresh)
        return Change(event, puts, released=[old.lease] if old and old.lease else [])

    def _delete(self, request: KeyRequest) -> Change:
        self._refuse_root(request.path)
        node = self._tree.find(request.path)
        if node.is_dir and not (request.is_dir or request.recursive):
            raise V2Error(NOT_A_FILE, node.path, self._tree.index)
        if node.children and not request.recursive:
            raise V2Error(DIRECTORY_NOT_EMPTY, node.path, self._tree.index)
        return self._remove(request.action, node, named_dir=True)

    def _remove(self, action: str, node: Node, *, named_dir: bool) -> Change:
        fields: Fields = {"key": node.path}
        if node.is_dir and named_dir:
            fields["dir"] = True
        fields |= describe_indexes(self._next, node.created)
        previous = describe(node, self._now)
        if action == "expire":
            previous.pop("ttl", None)
        event = V2Event(action, fields, previous)
        released = [each.lease for each in node.below() if each.lease] if self._tree.leased else []
        return Change(event, removed=node.path, released=released)

    def _compared(self, request: KeyRequest) -> Node:
        """Return the file that a conditional request names; raise V2Error if a condition fails."""
        index = self._tree.index
        node = self._tree.find(request.path)
        if node.is_dir:
            raise V2Error(NOT_A_FILE, "" if node.path == ROOT else node.path, index)
        differences = []
        if request.previous_value not in ("", node.value):
            differences.append(f"[{request.previous_value} != {node.value}]")
        if request.previous_index not in (0, node.modified):
            differences.append(f"[{request.previous_index} != {node.modified}]")
        if differences:
            # If both prevValue and prevIndex are wrong, etcd's error names both.
            raise V2Error(COMPARE_FAILED, " ".join(differences), index)
        return node

    def _refuse_root(self, path: str) -> None:
        if path == ROOT:
            raise V2Error(ROOT_READ_ONLY, ROOT, self._tree.index)

    def _missing_directories(self, path: str) -> list[Node]:
        """The directories that a new node needs, from the top down."""
        missing: list[Node] = []
        directory = posixpath.dirname(path)
        while (found := self._tree.get(directory)) is None:
            missing.append(Node(directory, "", self._next, self._next, {}))
            directory = posixpath.dirname(directory)
        if not found.is_dir:
            raise V2Error(NOT_A_DIRECTORY, found.path, self._tree.index)
        return missing[::-1]
