"""tree: keys as a tree, with counts and sizes."""

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from typing import TYPE_CHECKING

from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.errors import BadArgumentsError
from pykvctl.options.command import command, flag
from pykvctl.output.json import base64
from pykvctl.session import Session
from pykvctl.terminal.fancy import present
from pykvd.common.flags.values import INT
from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb

if TYPE_CHECKING:
    from rich.console import Console

SEPARATOR = b"/"


@dataclass(slots=True)
class TreeNode:
    """A key, or a common prefix of keys, in which case `path` ends with a slash.

    `size` is the bytes of keys and values below.
    """

    path: bytes
    keys: int = 0
    size: int = 0
    children: list["TreeNode"] = field(default_factory=list)

    def add(self, folder: bytes, leaves: list["TreeNode"]) -> None:
        """Append keys that lie directly in `folder`, and sort after all keys added so far."""
        above = [self]
        for path in _folders(folder, len(self.path)):
            siblings = above[-1].children
            if not siblings or siblings[-1].path != path:
                siblings.append(TreeNode(path))
            above.append(siblings[-1])
        above[-1].children += leaves
        size = sum(leaf.size for leaf in leaves)
        for node in above:
            node.keys += len(leaves)
            node.size += size

    def walk(self, depth: int) -> Iterator["TreeNode"]:
        """Yield the node and its descendants, down to `depth` levels; negative for all."""
        yield self
        for child in self.children if depth else ():
            if child.children:
                yield from child.walk(depth - 1)
            else:
                yield child


def _folders(path: bytes, start: int) -> Iterator[bytes]:
    """Yield the prefixes of a path up to each slash from position `start` on."""
    while start := path.find(SEPARATOR, start) + 1:
        yield path[:start]


def build(prefix: bytes, pairs: Iterable[kvpb.KeyValue]) -> TreeNode:
    """The tree of pairs that are sorted by their keys, which begin with `prefix`."""
    root = TreeNode(prefix)
    leaves = (TreeNode(key := pair.key, 1, len(key) + len(pair.value), []) for pair in pairs)
    for folder, siblings in groupby(leaves, _folder_of):
        root.add(folder, list(siblings))
    return root


def _folder_of(leaf: TreeNode) -> bytes:
    """The key up to its last slash; a slash at its end does not count."""
    return leaf.path[: leaf.path.rfind(SEPARATOR, 0, -1) + 1]


@command(
    "tree",
    usage="tree [options] [prefix]",
    short_help="Shows keys as a tree with counts and sizes",
    help="One line per path: the path, its number of keys, and the size of its keys and values. A\n"
    "path with children ends with a slash.",
)
@flag("--depth", type=INT, default=0, help="Levels to show (0: all)")
def tree(session: Session, args: list[str], depth: int) -> None:
    """Print all keys with a prefix as a tree."""
    if len(args) > 1:
        raise BadArgumentsError("tree command needs at most one argument as prefix")
    prefix = os.fsencode(args[0]) if args else b""
    pages = Pages(session.client, key_range(prefix, prefix=True), session.timeout_s)
    root = build(prefix, pages)
    levels = depth if depth > 0 else -1
    present(
        session,
        lines=lambda: (
            f"{quote(node.path)}\t{node.keys}\t{node.size}" for node in root.walk(levels)
        ),
        value=lambda: _value(root, levels),
        draw=lambda console: _draw(console, root, levels),
        buffered=True,
    )


def _value(node: TreeNode, levels: int) -> object:
    children = [_value(child, levels - 1) for child in node.children] if levels else []
    return {
        "path": base64(node.path),
        "keys": node.keys,
        "bytes": node.size,
        **({"children": children} if children else {}),
    }


def _draw(console: "Console", root: TreeNode, levels: int) -> None:
    from rich.text import Text  # noqa: PLC0415

    def label(node: TreeNode, name: bytes) -> Text:
        size = human_bytes(node.size)
        count = "1 key" if node.keys == 1 else f"{node.keys} keys"
        text = f"  {count}, {size}" if node.children else f"  {size}"
        style = "bold blue" if node.children else ""
        return Text.assemble((quote(name)[1:-1], style), (text, "dim"))

    # Draw the lines of the tree here instead of with the Tree class of the `rich` library, which
    # truncates long names.
    def hang(node: TreeNode, guides: str, levels: int) -> None:
        children = node.children if levels else []
        for child in children:
            branch, below = ("└── ", "    ") if child is children[-1] else ("├── ", "│   ")
            name = label(child, child.path.removeprefix(node.path))
            console.print(Text.assemble((guides + branch, "dim"), name), soft_wrap=True)
            hang(child, guides + below, levels - 1)

    console.print(label(root, root.path or b"all keys"), soft_wrap=True)
    hang(root, "", levels)
