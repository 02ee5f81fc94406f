"""Reads the *old dead letters*: the failed jobs that releases up to 0.15.0 have stored.

Those releases kept a job of the queue NAME, an *item*, in the key `NAME/ITEM`. Its dead letter is
the key `__failed/NAME/ITEM/REVISION`, and a separate key may describe the error.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.queues import layout
from pykvd.client.queues.adoption.access import allowed_namespaces
from pykvd.client.queues.adoption.keys import (
    ERRORS,
    generated_id,
    is_old_key,
    item_of,
    priority_of,
    relative_prefixes,
)
from pykvd.client.queues.queue import PAGE, Queue
from pykvd.client.services import batches, paging
from pykvd.client.txn import Draft, delete, get
from pykvd.client.values import DeadLetter, KeyValue
from pykvd.common.etcd.queue_keys import FAILED

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation


def _failed_prefixes(queue: Queue) -> Plan[list[bytes]]:
    return relative_prefixes(
        queue, (yield from allowed_namespaces(queue, writes=False)) or [], FAILED
    )


def _failed_item(queue: Queue, key: bytes) -> bytes | None:
    """The ITEM in an old dead letter's key; None if `key` is no such key of this queue."""
    namespace, is_failed, rest = key.partition(FAILED)
    item_key, _, revision = (namespace + rest).rpartition(b"/")
    is_own = is_failed and revision.isdigit() and is_old_key(queue, item_key)
    return item_of(queue, item_key) if is_own and len(namespace) < len(queue.name) else None


def is_dead_letter(queue: Queue, key: bytes) -> bool:
    """Whether a key has the form of an old dead letter of this queue."""
    return _failed_item(queue, key) is not None


def error_key(queue: Queue, key: bytes) -> bytes:
    """The key that describes the error of the old dead letter `key`."""
    end = len(FAILED) + len(queue.name)
    return key[:end] + ERRORS + key[end + 1 :]


def dead_letter_keys(queue: Queue, revision: int, beginning: bytes = b"") -> Plan[list[bytes]]:
    """The keys of the old dead letters whose ITEM starts with `beginning`."""
    keys = []
    for prefix in (yield from _failed_prefixes(queue)):
        with contextlib.suppress(errors.PermissionDenied):
            found = yield from queue.scan(prefix + beginning, revision, keys_only=True)
            keys += [each.key for each in found if is_dead_letter(queue, each.key)]
    return keys


def dead_letter_keys_of(queue: Queue, item: bytes) -> Plan[list[bytes]]:
    """The keys of the old dead letters of one ITEM."""
    keys = yield from dead_letter_keys(queue, 0, item + b"/")
    return [each for each in keys if _failed_item(queue, each) == item]


def _with_errors(queue: Queue, pairs: list[KeyValue]) -> Plan[list[DeadLetter]]:
    letters = [DeadLetter(*each) for each in pairs]
    for letter in letters:
        item = _failed_item(queue, letter.key) or b""
        letter.name = None if generated_id(item) else re.sub(rb"/at-\d+/[^/]*\Z", b"", item)
    with contextlib.suppress(errors.PermissionDenied):
        keys = [error_key(queue, each.key) for each in pairs]
        found = yield from batches.read(queue.engine, keys, 0, None)
        for letter, record in zip(letters, found, strict=True):
            fields = layout.decode_fields(record.value) if record else {}
            letter.error = layout.text_in(fields, "error")
            letter.host = layout.text_in(fields, "host")
            letter.pid = layout.number_in(fields, "pid") or None
    return letters


class OldDeadLetters:
    """Reads the old dead letters in pages."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._reads: list[Operation] | None = None
        self.has_more = True

    def next_page(self) -> Plan[list[DeadLetter]]:
        """The next dead letters; a page may be empty."""
        queue = self._queue
        if self._reads is None:
            prefixes = yield from _failed_prefixes(queue)
            self._reads = [get(each, prefix=True, limit=paging.FIRST_PAGE) for each in prefixes]
        pairs: list[KeyValue] = []
        if self._reads:
            has_more = False
            with contextlib.suppress(errors.PermissionDenied):
                (page,) = yield from queue.read(self._reads[0])
                pairs = page.kvs
                has_more = page.more and bool(pairs)
            if has_more:
                paging.advance_page(self._reads[0].request_range, pairs, PAGE)
            else:
                del self._reads[0]
        self.has_more = bool(self._reads)
        return (yield from _with_errors(queue, [e for e in pairs if is_dead_letter(queue, e.key)]))


def dead_letter_of(queue: Queue, key: bytes) -> Plan[DeadLetter | None]:
    """The last old dead letter of the item `key`."""
    keys = yield from dead_letter_keys_of(queue, item_of(queue, key))
    found = [each for each in (yield from batches.read(queue.engine, keys, 0, None)) if each]
    letters = yield from _with_errors(queue, found)
    return max(letters, key=lambda each: each.create_revision, default=None)


def revival(queue: Queue, pair: KeyValue) -> Plan[tuple[DeadLetter, int, Draft]]:
    """Prepare to requeue an old dead letter.

    Returns the dead letter, its priority, and a Txn that deletes the key which describes its error.
    """
    (letter,) = yield from _with_errors(queue, [pair])
    also = Draft().then(delete(error_key(queue, pair.key))) if letter.error else Draft()
    return letter, priority_of(queue, _failed_item(queue, pair.key) or b""), also
