"""The tree of keys that v2 clients see: files with values, directories with children."""

from __future__ import annotations

import math
import posixpath
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from pykvd.api.v2.errors import KEY_NOT_FOUND, NOT_A_DIRECTORY, V2Error

if TYPE_CHECKING:
    from collections.abc import Iterator

ROOT = "/"

#: A node or an event as JSON.
Fields = dict[str, Any]


class Expiry(NamedTuple):
    """When a node expires: on the loop's clock, and as text for clients."""

    deadline: float
    stamp: str


@dataclass(slots=True, eq=False)
class Node:
    """A file, or a directory (`children` is not None). `lease` is 0 for a node without TTL."""

    path: str
    value: str
    created: int
    modified: int
    children: dict[str, Node] | None = None
    lease: int = 0
    expiry: Expiry | None = None

    @property
    def is_dir(self) -> bool:
        """Whether this node is a directory."""
        return self.children is not None

    def below(self) -> Iterator[Node]:
        """Yield all nodes below this one, each after its children, and then this node."""
        found = []
        waiting = [self]
        while waiting:
            found.append(waiting.pop())
            waiting += (found[-1].children or {}).values()
        return reversed(found)


def clean(key: str) -> str:
    """The path of a key: one slash in front, none at the end, no empty or dot segments."""
    return posixpath.normpath("/" + key.lstrip("/"))


def to_text(data: bytes) -> str:
    """Decode a key or value; each byte that is not UTF-8 becomes a surrogate (PEP 383)."""
    return data.decode(errors="surrogateescape")


def to_bytes(text: str) -> bytes:
    """The reverse of `to_text`. Raises UnicodeError for other surrogates."""
    return text.encode(errors="surrogateescape")


def is_hidden(name: str) -> bool:
    """Whether directory listings leave a name out."""
    return name.startswith("_")


class Tree:
    """The tree of all v2 nodes, and the index of the last change."""

    def __init__(self) -> None:
        self.root = Node(ROOT, "", 0, 0, {})
        self.index = 0
        #: The nodes that have a TTL, by the id of their lease.
        self.leased: dict[int, Node] = {}
        self._nodes = {ROOT: self.root}

    def get(self, path: str) -> Node | None:
        """Return the node of a clean path, or None."""
        return self._nodes.get(path)

    def find(self, path: str) -> Node:
        """Return the node at a normalised path; raise V2Error if it is missing or below a file."""
        node = self.root
        for name in filter(None, path.split("/")):
            if node.children is None:
                raise V2Error(NOT_A_DIRECTORY, node.path, self.index)
            child = node.children.get(name)
            if child is None:
                raise V2Error(KEY_NOT_FOUND, posixpath.join(node.path, name), self.index)
            node = child
        return node

    def put(self, node: Node) -> None:
        """Add a node or replace its content; a directory keeps its children."""
        if node.path == ROOT:
            return
        old = self.get(node.path)
        if old is not None and old.is_dir and node.is_dir:
            self.leased.pop(old.lease, None)
            node.children = old.children
        elif old is not None:
            self._forget(old)
        if node.lease:
            self.leased[node.lease] = node
        while True:
            self._nodes[node.path] = node
            directory, name = posixpath.split(node.path)
            known = self.get(directory)
            # Create a missing parent directory: the record of a child may be loaded before its
            # parent's.
            parent = known or Node(directory, "", 0, 0)
            if parent.children is None:
                parent.children = {}
            parent.children[name] = node
            if known:
                return
            node = parent

    def remove(self, path: str) -> None:
        """Remove a node and all below it, if it is there."""
        node = self.get(path)
        if node is None or path == ROOT:
            return
        directory, name = posixpath.split(path)
        siblings = self._nodes[directory].children
        assert siblings is not None
        del siblings[name]
        self._forget(node)

    def _forget(self, node: Node) -> None:
        for each in node.below():
            del self._nodes[each.path]
            self.leased.pop(each.lease, None)


def describe(node: Node, now: float) -> Fields:
    """Return a node's JSON fields, without its children, in etcd's order."""
    fields: Fields = {} if node.path == ROOT else {"key": node.path}
    if node.is_dir:
        fields["dir"] = True
    else:
        fields["value"] = node.value
    fields |= describe_expiry(node.expiry, now)
    return fields | describe_indexes(node.modified, node.created)


def describe_expiry(expiry: Expiry | None, now: float) -> Fields:
    """When a node expires, and in how many seconds, rounded up."""
    if expiry is None:
        return {}
    left = math.ceil(round(expiry.deadline - now, 6))
    return {"expiration": expiry.stamp} | ({"ttl": left} if left > 0 else {})


def describe_indexes(modified: int, created: int) -> Fields:
    """Return a node's modified and created indexes as JSON fields; the root has none."""
    return {"modifiedIndex": modified, "createdIndex": created} if modified else {}
