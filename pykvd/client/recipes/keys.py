"""Creates keys that are unique among concurrent clients."""

from __future__ import annotations

import math
import os
import re
import time
from itertools import count
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.inputs import arguments
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import only, read
from pykvd.client.services import expiring
from pykvd.client.txn import Draft, delete, get, mod_revision, put, txn_result, version

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue

SEQUENCE_DIGITS = 16
CLAIMS = b"__claims/"
DELAYS = b"__delays/"

_made = count()


def timed_keys(prefix: bytes) -> Iterator[bytes]:
    """Keys `<prefix>/<time in nanoseconds>` to try; they differ even if the clock stands still."""
    yield b"%b/%d" % (prefix, time.time_ns() + next(_made))
    while True:
        yield b"%b/%d" % (prefix, time.time_ns() + int.from_bytes(os.urandom(4)))


def unique_key(key: bytes, revision: int) -> bytes:
    """Derive from `key` one that is never used again; `create_next` may reuse `key` itself.

    The new key sorts right after `key`. It ends with the same number, because producers number
    their items after the last key.
    """
    key = re.sub(rb"/at-\d+/[^/]*\Z", b"", key)
    return b"%b/at-%d/%b" % (key, revision, key.rpartition(b"/")[2])


def whole_seconds(field: str, delay: float) -> int:
    """The time to live of the lease that times a delay; 0 for none."""
    return 0 if delay == 0 else math.ceil(arguments.seconds(field, delay))


def create_unique(
    engine: Engine, prefix: bytes, value: bytes, source: KeyValue | None = None, delay: int = 0
) -> Plan[bool]:
    """Create an item with a key from `timed_keys`, which workers see after `delay` seconds.

    The same write deletes `source`. If `source` is gone, this creates nothing and returns False.
    """
    until, keys = engine.deadline(None), timed_keys(prefix)
    while True:
        _check_time(engine, until)
        key = next(keys)
        draft = Draft().when(version(key) == 0).then(put(key, value), *_hiding(key, delay))
        if (made := (yield from _create(engine, draft, source))) is not None:
            return made


def create_next(
    engine: Engine, prefix: bytes, value: bytes, source: KeyValue | None = None, delay: int = 0
) -> Plan[bool]:
    """Create a key `<prefix>/<number>`, numbered one above the last existing key.

    The transaction also writes `__<prefix>`, and requires that it has not changed since the last
    number was read. So concurrent callers never get the same number, even if keys are removed
    meanwhile. For `source`, `delay` and the result see `create_unique`.
    """
    last_key = range_request(prefix, prefix=True, sort_by="key", descending=True, limit=1)
    guard = b"__" + prefix
    until = engine.deadline(None)
    while True:
        _check_time(engine, until)
        found = yield from read(engine, last_key)
        last = only(found)
        number = int(last.key.rpartition(b"/")[2]) + 1 if last else 0
        key = prefix + b"/%0*d" % (SEQUENCE_DIGITS, number)
        if delay:  # a delay can outlive its item, and must not hide a new item with this key
            key = unique_key(key, found.revision)
        draft = Draft().when(mod_revision(guard) < found.revision + 1)
        draft.then(put(guard, b""), put(key, value), *_hiding(key, delay))
        if (made := (yield from _create(engine, draft, source))) is not None:
            return made


def _hiding(key: bytes, delay: int) -> list[Operation]:
    """The puts that hide an item for `delay` seconds from `get`, and any release's `claim`."""
    return [put(prefix + key, b"", ttl=delay) for prefix in (CLAIMS, DELAYS) if delay]


def _create(engine: Engine, draft: Draft, source: KeyValue | None) -> Plan[bool | None]:
    """Commit `draft` and delete `source`; False if `source` is gone, None if the key is taken."""
    if source:
        draft.when(version(source.key) > 0).then(delete(source.key))
        draft.otherwise(get(source.key, keys_only=True))
    answer = yield from expiring.write(engine, methods.TXN, draft.request, None, one_lease=True)
    done = txn_result(draft.request, answer)
    return done.succeeded if done or (source and not done.responses[0]) else None


def _check_time(engine: Engine, until: float) -> None:
    if engine.clock() >= until:
        raise errors.DeadlineExceeded("others were always faster")
