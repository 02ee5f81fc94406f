"""The rules by which clients and members tell which keys belong to a queue.

An item's *name* is its key without the queue's prefix. Members apply picks by these rules from
feature level 6 on, so a change of their results needs a new level.
"""

import re
from typing import Final

CLAIMS: Final = b"__claims/"
DELAYS: Final = b"__delays/"
FAILED: Final = b"__failed/"
#: The longest queue prefix whose every beginning counts as a possible namespace. The work for an
#: item grows with the square of this length.
PREFIX_MAX: Final = 512

# Matches the end of a key that a queue has made: the time and random digits, the time again in a
# priority queue, and the suffix of an item that was put back.
_GENERATED: Final = re.compile(rb"(?<![^/])\d{34}(?P<numbered>/\d{19})?(/at-\d+/\d+)?\Z")
_PRIORITY: Final = re.compile(rb"\d{5}/")
_BOOKKEEPING: Final = re.compile(rb"(?<![^/])(%b|%b|%b)" % (CLAIMS, DELAYS, FAILED))


def nested_folder(name: bytes) -> bytes:
    """Return the folder of a key that a nested queue has made; empty if `name` is an item's.

    A queue is *nested* if its name begins with the other's prefix, as `mail/dead` under `mail`. Its
    items and, if it was made in a namespace there, its bookkeeping are recognized. A key that a
    program has named is an item of both queues.
    """
    if b"/" not in name:
        return b""
    if found := _BOOKKEEPING.search(name):
        return name[: found.end()]
    if not (found := _GENERATED.search(name)):
        return b""
    folder = name[: found.start()]
    return b"" if found["numbered"] and _PRIORITY.fullmatch(folder) else folder


def hiding_prefixes(prefix: bytes) -> tuple[bytes, ...]:
    """Return the prefixes of a queue's claims and delays, for each namespace that it may be in."""
    ends = range(len(prefix) if len(prefix) <= PREFIX_MAX else 1)
    return tuple(prefix[:end] + kind + prefix[end:] for end in ends for kind in (CLAIMS, DELAYS))
