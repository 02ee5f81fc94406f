"""The encoding of the v2 data as v3 keys below `PREFIX`.

keys/hello      a node, as JSON: the fields that v2 clients see, and its lease
events/017      the event whose index ends in 017: the last thousand
leases/694d...  a key with the lease of a node that has a TTL; its deletion means that the node has
                expired
auth/...        users, roles, and whether authentication is on

In keys and in JSON a byte that is not UTF-8 is stored as the surrogate of `nodes.to_text`.

A writer compares the revision of the key after the newest stored event, and writes that key.
Another member would write the same key, so that each change has an index of its own.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from pykvd.api.v2.changes import V2Event
from pykvd.api.v2.nodes import ROOT, Fields, Node, clean, describe, to_bytes, to_text
from pykvd.api.v2.watches import CAPACITY

if TYPE_CHECKING:
    from pykvd.api.v2.nodes import Expiry

PREFIX: Final = b"/_etcd/v2/"
NODES: Final = PREFIX + b"keys"
EVENTS: Final = PREFIX + b"events/"
LEASES: Final = PREFIX + b"leases/"
AUTH: Final = PREFIX + b"auth/"


def node_key(path: str) -> bytes:
    """The v3 key of a node."""
    return NODES + path.encode(errors="surrogatepass")


def node_path(key: bytes) -> str:
    """The path of a node's v3 key; empty for a key that `node_key` cannot have made."""
    try:
        path = key[len(NODES) :].decode(errors="surrogatepass")
        return path if clean(to_text(to_bytes(path))) == path else ""
    except UnicodeError:
        return ""


def event_key(index: int) -> bytes:
    """The v3 key of an event."""
    return EVENTS + b"%03d" % (index % CAPACITY)


def lease_key(lease: int) -> bytes:
    """Return the v3 key attached to a v2 node's lease; its deletion signals the node's expiry."""
    return LEASES + b"%x" % lease


def encode(fields: object) -> bytes:
    """Encode JSON for the store."""
    text = json.dumps(fields, separators=(",", ":"), ensure_ascii=False)
    # For a surrogate, `backslashreplace` writes exactly JSON's escape sequence.
    return text.encode(errors="backslashreplace")


def encode_node(node: Node, now: float) -> bytes:
    """Encode a node for the store."""
    return encode(describe(node, now) | ({"lease": f"{node.lease:x}"} if node.lease else {}))


def encode_event(event: V2Event) -> bytes:
    """Encode an event for the store."""
    return encode(event.describe() | ({"refresh": True} if event.refresh else {}))


def decode_node(path: str, value: bytes, expiry: Expiry | None) -> Node:
    """Decode a node. Raises ValueError, KeyError or TypeError if it is malformed."""
    fields = json.loads(value)
    return Node(
        path or ROOT,
        str(fields.get("value", "")),
        int(fields["createdIndex"]),
        int(fields["modifiedIndex"]),
        {} if fields.get("dir") else None,
        int(fields.get("lease", "0"), 16),
        expiry,
    )


def seconds_left(value: bytes) -> int:
    """The TTL in a stored node, 0 for none."""
    return int(json.loads(value).get("ttl", 0))


def decode_event(value: bytes) -> V2Event:
    """Decode an event. Raises the same errors as `decode_node`."""
    fields = json.loads(value)
    node: Fields = fields["node"]
    int(node["modifiedIndex"])
    str(node["key"])
    return V2Event(str(fields["action"]), node, fields.get("prevNode"), bool(fields.get("refresh")))
