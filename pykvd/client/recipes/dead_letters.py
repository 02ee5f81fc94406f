r"""The record of why an item of a queue has become a dead letter.

The dead letter `__failed/<queue>/<name>` has its record in `__failed/<queue>\0errors/<name>`, where
clients of 0.14 do not look. A record is JSON with the fields `format`, `error`, `host` and `pid`.
Records are optional: a user may lack the permission for them, and a quota the room.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import traceback
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import commit, read
from pykvd.client.services import batches, paging
from pykvd.client.txn import Draft, delete
from pykvd.client.values import DeadLetter

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.queue import BaseQueue
    from pykvd.client.values import KeyValue

FORMAT: Final = 1
ERROR_MAX: Final = 1000
"""The most characters of an error that a record keeps."""
#: The record of an item that a worker finds with its attempts used up.
NO_REPORT: Final = json.dumps(
    {"format": FORMAT, "error": "the last attempt has reported no error; its worker may have died"}
).encode()
# Matches a URL's user and password, and the values of its query. Libraries quote URLs in their
# errors, and a record reaches all readers of the queue, and the backups.
_SECRET_OF_URL: Final = re.compile(r"""(?<=://)[^\s/]+(?=@)|(?P<name>[?&][\w.-]+=)[^\s&'"]+""")


def record_of(failure: BaseException) -> bytes:
    """Return the record of an exception in this process."""
    text = "".join(traceback.format_exception_only(failure)).strip()
    error = _SECRET_OF_URL.sub(r"\g<name>***", text)[:ERROR_MAX]
    fields = {"format": FORMAT, "error": error, "host": socket.gethostname(), "pid": os.getpid()}
    return json.dumps(fields).encode()


def record_key(queue: BaseQueue, key: bytes) -> bytes:
    """Return the key of the record that belongs to the dead letter `key`."""
    return queue.records + key.removeprefix(queue.aside)


def with_records(queue: BaseQueue, items: list[KeyValue]) -> Plan[list[DeadLetter]]:
    """Read the records of failed items, and return the items with what the records say."""
    letters = [DeadLetter(*item) for item in items]
    if keys := [record_key(queue, item.key) for item in items]:
        with contextlib.suppress(errors.PermissionDenied):
            records = yield from batches.read(queue.engine, keys, 0, None)
            for letter, record in zip(letters, records, strict=True):
                if record:
                    _fill_in(letter, record.value)
    return letters


def _fill_in(letter: DeadLetter, record: bytes) -> None:
    """Set a dead letter's attributes from its record, unless that has an unknown format."""
    with contextlib.suppress(ValueError):
        match json.loads(record):
            case {"format": 1, "error": str(error), "host": str(host), "pid": int(pid)}:
                letter.error = error
                letter.host = host
                letter.pid = pid
            case {"format": 1, "error": str(error)}:
                letter.error = error


def sweep(queue: BaseQueue) -> Plan[None]:
    """Delete the records of dead letters that are gone, if records outnumber dead letters.

    Programs drop a dead letter by deleting its key, which leaves the record. After an error the
    records stay until the next sweep.
    """
    engine = queue.engine
    with contextlib.suppress(errors.EtcdError):
        request = range_request(queue.records, prefix=True, limit=batches.MAX_OPS, keys_only=True)
        if not (page := (yield from read(engine, request))):
            return
        letters = yield from read(engine, range_request(queue.aside, prefix=True, count_only=True))
        if page.count <= letters.count:
            return
        while page.kvs:
            keys = [queue.aside + each.key.removeprefix(queue.records) for each in page]
            created = yield from batches.create_revisions(engine, keys, 0)
            if gone := [record_key(queue, key) for key in keys if not created.get(key)]:
                yield from commit(engine, Draft().then(*map(delete, gone)))
            paging.advance_page(request, page.kvs, batches.MAX_OPS)
            page = yield from read(engine, request)
