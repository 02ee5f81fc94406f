"""Encodes the answers of the v2 API: JSON as Go writes it, and the common headers."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from pykvd.http import Response
from pykvd.http.message import JSON, text_response
from pykvd.v2.nodes import describe, describe_indexes, is_hidden, to_bytes

if TYPE_CHECKING:
    from pykvd.http.message import Headers
    from pykvd.node.node import Node
    from pykvd.v2 import nodes

#: Go escapes characters that could end a script in a page, and replaces bytes that are not UTF-8.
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


def encode_listing(top: nodes.Node, now: float, *, recursive: bool, in_order: bool) -> bytes:
    """Return JSON of a node with its visible children, and theirs if `recursive`.

    Directories are opened and closed here because the `json` module recurses into nested values.
    """
    parts: list[str] = []
    waiting: list[nodes.Node | str] = [top]
    while waiting:
        node = waiting.pop()
        if isinstance(node, str):
            parts.append(node)
            continue
        fields = describe(node, now)
        children = (node.children if recursive or node is top else None) or {}
        names = [name for name in children if not is_hidden(name)]
        if not names:
            parts.append(_dump(fields))
            continue
        indexes = describe_indexes(node.modified, node.created)
        before = {name: value for name, value in fields.items() if name not in indexes}
        parts.append(_dump(before)[:-1] + ',"nodes":[')
        waiting.append("]," + _dump(indexes)[1:] if indexes else "]}")
        for name in reversed(sorted(names, key=to_bytes) if in_order else names):
            waiting += children[name], ","
        waiting.pop()
    return _escape("".join(parts))


def cluster_header(node: Node) -> Headers:
    """Return the header that every answer has."""
    return (("X-Etcd-Cluster-Id", f"{node.cluster_id:x}"),)


def json_response(
    value: object, status: int = 200, extra: Headers = (), end: str = "\n"
) -> Response:
    """Answer with JSON."""
    return Response(status, (("Content-Type", JSON), *extra), encode(value) + end.encode())


def refusal(error: PageError, extra: Headers = ()) -> Response:
    """Answer a refused request."""
    return json_response({"message": error.message}, error.status, extra, end="")


def wrong_method(*allowed: str) -> Response:
    """Refuse a method that the path does not support."""
    return text_response(405, "Method Not Allowed\n", (("Allow", ",".join(allowed)),))
