"""Valid arguments for the client's methods, and wrong values of every kind."""

from __future__ import annotations

import os
from dataclasses import make_dataclass

VALID: dict[str, object] = {
    "model": make_dataclass("Model", []),
    "key": "k", "value": "v", "revision": 1, "ttl": 5, "id": 1, "name": "n", "count": 2,
    "function": lambda _: None, "member_id": 1, "peer_urls": ["http://127.0.0.1:1"], "target": 1,
    "role": "r", "password": "p", "priority": 1, "prefix": "p/",
    "mapping": {"k": "v"}, "keys": ["k"], "expected": "e", "time": 2e9, "work": print,
    "n": 2, "item": None, "values": ["v"], "path": os.devnull,
    "handler": print, "when": "0 3 * * *",
}  # fmt: skip
KINDS = {"arm": "NOSPACE", "disarm": "NOSPACE"}
