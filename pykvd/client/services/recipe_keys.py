"""Recognizes the keys that recipes write, ours and etcd's. No I/O.

A queue's *bookkeeping* is its keys for claims, delays and counters. A queue that was made in a
namespace has them below that namespace, so `__claims/` and `__delays/` may stand anywhere in a key.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from pykvd.common.etcd.holders import is_named_after
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS

if TYPE_CHECKING:
    from pykvd.client.values import KeyValue
    from pykvd.pb import kv_pb2

DELAYED: Final = b"delayed"
"""The value of a claim that only times the delay before the next attempt."""

# Matches the end of a queue item's key: a priority, if any, and then the time and random digits, or
# the time or counter of etcd's recipes. The lookahead only makes other keys fail sooner.
_ITEM: Final = re.compile(
    rb"/(?=[\d/]{16})(\d{5}/)?(\d{34}|\d{19}|(?<=/\d{5}/)\d{16})((/\d{19})?/at-\d+)?(/\d+){0,2}\Z"
)
# Matches the helper keys of locks and elections (`<name>`, NUL, hex digits), and the waiters' keys
# of a double barrier.
_HELPER: Final = re.compile(rb"(\x00[0-9a-f]{1,16}|/waiters/\d+)\Z")
# Matches the value of a lock's or semaphore's key: empty in etcd's recipe; host, process id and a
# token in ours.
_HOLDER: Final = re.compile(rb"\A\Z|(\A| pid \d+ )[0-9a-f]{16}\Z")


def is_bookkeeping(key: bytes) -> bool:
    """Whether a queue keeps a claim, a delay or a count of attempts in the key."""
    return CLAIMS in key or DELAYS in key


def is_held(pair: KeyValue | kv_pb2.KeyValue) -> bool:
    """Whether a key surely represents a client in a lock, semaphore, double barrier or claim."""
    if is_named_after(pair.key, pair.lease) and _HOLDER.search(pair.value):
        return True
    return bool(pair.lease) and (is_bookkeeping(pair.key) or _HELPER.search(pair.key) is not None)


def may_be_held(pair: KeyValue) -> bool:
    """Whether a key is either an election's candidate or a registered service.

    The two look alike, so such a key may or may not be held like a lock.
    """
    return is_named_after(pair.key, pair.lease) and not is_held(pair)


def ends_work(deleted: list[KeyValue]) -> bool:
    """Whether deleted keys show routine work, such as a finished queue job or a resignation.

    That is judged by the helper keys among them.
    """
    # The key that hides a delayed queue item looks like a worker's claim on it. But its deletion
    # does not show that a worker has finished a job, so it does not count as routine work.
    if any(map(delayed_item, deleted)):
        return False
    return any(
        pair.lease and (CLAIMS in pair.key or pair.key.endswith(b"\0%x" % pair.lease))
        for pair in deleted
    )


def queue_of(key: bytes) -> bytes:
    """Return the prefix of the queue of which the key is an item; empty if it is no item."""
    found = _ITEM.search(key)
    return key[: found.start() + 1] if found and not is_bookkeeping(key) else b""


def bookkeeping_prefixes(queue: bytes) -> list[bytes]:
    """Return the prefixes that can hold a queue's claims and delays, in any namespace.

    A namespace that ends within a word is not considered.
    """
    ends = [at for at in range(len(queue)) if not (at and queue[at - 1 : at + 1].isalnum())]
    return [queue[:end] + kind + queue[end:] for end in ends for kind in (CLAIMS, DELAYS)]


def delayed_item(pair: KeyValue | kv_pb2.KeyValue) -> bytes:
    """The key of the item that this key delays; empty if it delays none."""
    if DELAYS in pair.key:
        return pair.key.replace(DELAYS, b"", 1)
    if CLAIMS in pair.key and pair.value == DELAYED:
        return pair.key.replace(CLAIMS, b"", 1)
    return b""
