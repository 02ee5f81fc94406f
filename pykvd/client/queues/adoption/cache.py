"""What a client remembers of a queue's old items, from one call to the next.

An *item* is a job that a release up to 0.15.0 has stored, and its *helper keys* are its claims,
delays and counters of attempts. A *scan* lists the items. To *adopt* one is to convert it to a
running job in today's layout.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from pykvd.client.queues.adoption.keys import full_prefix

if TYPE_CHECKING:
    from pykvd.client.queues.queue import Queue

AT_ONCE: Final = 16
"""The most items that one Txn adopts."""


@dataclass
class Known:
    """What a client remembers of a queue's items."""

    namespaces: dict[bool, tuple[list[bytes] | None, float]] = field(default_factory=dict)
    """The result of `allowed_namespaces` and its expiry, for reading (False) and writing (True)."""
    used_namespaces: set[bytes] = field(default_factory=set)
    """The namespaces where helper keys have been seen.

    Before an adoption, each item's helper keys are read only in these.
    """
    waiting: deque[bytes] = field(default_factory=deque)
    """The keys of the waiting items from the last scan that this client has yet to try to adopt."""
    scan_at: float = -math.inf
    """The earliest time of the next scan."""
    is_backlog: bool = False
    """Whether most keys of the last scan were waiting items.

    Then scanning is worth its cost, so the next scan may begin as soon as `waiting` is empty, even
    before `scan_at`.
    """
    at_once: int = AT_ONCE
    """How many items one Txn adopts; halved when the server refuses a Txn as too large."""
    has_warned: bool = False


@lru_cache(maxsize=1024)
def _known(_client: object, _name: bytes, _has_priorities: bool, _inbox: bool) -> Known:
    return Known()


def known_of(queue: Queue) -> Known:
    """Return the cached `Known` for this queue and client, creating it on first use."""
    return _known(queue.engine.writers, full_prefix(queue), queue.has_priorities, queue.inbox)
