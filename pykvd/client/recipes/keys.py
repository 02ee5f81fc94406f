"""Creates keys that are unique among concurrent clients."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.recipes.waiting import commit, only, read
from pykvd.client.requests import range_request
from pykvd.client.txn import Draft, mod_revision, put, version

if TYPE_CHECKING:
    from pykvd.client.engine import Engine
    from pykvd.client.steps import Plan

SEQUENCE_DIGITS = 16


def create_unique(engine: Engine, prefix: bytes, content: bytes) -> Plan[None]:
    """Make a key `<prefix>/<nanoseconds of the clock>`."""
    until = engine.deadline(None)
    while True:
        _check_time(engine, until)
        key = prefix + b"/%d" % time.time_ns()
        if (yield from commit(engine, Draft().when(version(key) == 0).then(put(key, content)))):
            return


def create_next(engine: Engine, prefix: bytes, value: bytes) -> Plan[bytes]:
    """Create a key `<prefix>/<number>`, numbered one above the last existing key.

    The transaction also writes `__<prefix>`, and requires that it has not changed since the last
    number was read. So concurrent callers never get the same number, even if keys are removed
    meanwhile.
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
        draft = Draft().when(mod_revision(guard) < found.revision + 1)
        if (yield from commit(engine, draft.then(put(guard, b""), put(key, value)))):
            return key


def _check_time(engine: Engine, until: float) -> None:
    if engine.clock() >= until:
        raise errors.DeadlineExceeded("others were always faster")
