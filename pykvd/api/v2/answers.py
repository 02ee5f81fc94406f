"""Encodes the responses of the v2 API: JSON as Go writes it, and the common headers."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from pykvd.api.v2.nodes import describe, describe_indexes, is_hidden, to_bytes, to_text
from pykvd.common.steps import STEP, Budget, Work, in_order, joined, portions
from pykvd.net.http import Response
from pykvd.net.http.message import JSON, text_response

if TYPE_CHECKING:
    from pykvd.api.v2.nodes import Node
    from pykvd.net.http.message import Headers

#: Go's JSON encoder escapes characters that could end a script in a page, and replaces bytes that
#: are not UTF-8; this table does the same.
_ESCAPES: Final = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
) | dict.fromkeys(range(0xDC80, 0xDD00), "\\ufffd")
_dump: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


class PageError(Exception):
    """A refused request for members, statistics or users."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


def encode(value: object) -> bytes:
    """Return JSON without a line break at its end."""
    return _escape(_dump(value))


def _escape(text: str) -> bytes:
    return text.translate(_ESCAPES).encode(errors="replace")


def encode_listing(top: Node, now: float, *, recursive: bool, ordered: bool) -> Work[bytes]:
    """Encode the response to a get: a node with its visible children, deeper if `recursive`.

    It is encoded in steps, from the tree as it is at this call.
    """
    directories: dict[Node, dict[str, Node]] = {}
    waiting = [top]
    while waiting:
        node = waiting.pop()
        if node.children:
            directories[node] = node.children.copy()
            if recursive:
                waiting += [child for child in node.children.values() if child.children]
    return _encode_listing(top, directories, now, ordered=ordered)


def _encode_listing(
    top: Node,
    directories: dict[Node, dict[str, Node]],
    now: float,
    *,
    ordered: bool,
) -> Work[bytes]:
    """Encode a v2 node and its descendants as JSON, pausing regularly for the event loop.

    `directories` has a copy of the children of each directory to list.

    Directories are opened and closed here, because the `json` module would recurse into them.
    """
    budget = Budget(STEP)
    pieces = [b'{"action":"get","node":']
    parts = []
    waiting: list[Node | str] = [top]
    while waiting:
        node = waiting.pop()
        if isinstance(node, str):
            parts.append(node)
            continue
        fields = describe(node, now)
        children = directories.get(node)
        listed = (yield from _visible(children, budget, ordered=ordered)) if children else []
        if listed:
            indexes = describe_indexes(node.modified, node.created)
            before = {name: value for name, value in fields.items() if name not in indexes}
            parts.append(_dump(before)[:-1] + ',"nodes":[')
            waiting.append("]," + _dump(indexes)[1:] if indexes else "]}")
            waiting += reversed(listed)
        else:
            parts.append(_dump(fields))
        # The encoding pauses for the event loop after a budget of work. Count each byte 16 times
        # against that budget, because escaping a byte costs many times as much as copying it.
        if budget.spend(4, 16 * len(parts[-1])):
            pieces.append(_escape("".join(parts)))
            parts.clear()
            yield
    pieces.append(_escape("".join(parts)) + b"}\n")
    return (yield from joined(pieces, budget))


def _visible(children: dict[str, Node], budget: Budget, *, ordered: bool) -> Work[list[Node | str]]:
    """Return a directory's visible children, with commas between them for the JSON text."""
    names: list[bytes] = []
    for name in children:
        if not is_hidden(name):
            names.append(to_bytes(name))
        if budget.spend(1):
            yield
    listed: list[Node | str] = []
    for some in in_order(names, STEP) if ordered else portions(names, STEP):
        for encoded in some:
            listed += children[to_text(encoded)], ","
        if budget.spend(len(some) or STEP):
            yield
    return listed[:-1]


def cluster_header(cluster_id: int) -> Headers:
    """Return the cluster id header that every v2 response has."""
    return (("X-Etcd-Cluster-Id", f"{cluster_id:x}"),)


def json_response(
    value: object, status: int = 200, extra: Headers = (), end: str = "\n"
) -> Response:
    """Build an HTTP response with a JSON body."""
    return Response(status, (("Content-Type", JSON), *extra), encode(value) + end.encode())


def refusal(error: PageError, extra: Headers = ()) -> Response:
    """Build the JSON response to a refused request."""
    return json_response({"message": error.message}, error.status, extra, end="")


def wrong_method(*allowed: str) -> Response:
    """Refuse a method that the path does not support."""
    return text_response(405, "Method Not Allowed\n", (("Allow", ",".join(allowed)),))
