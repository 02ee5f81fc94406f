"""Inspects a queue for an operator, who knows its name but not whether it has priorities.

The module `queue` lists the keys.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes import dead_letters
from pykvd.client.recipes.queue import BaseQueue, PriorityQueue, Queue
from pykvd.client.recipes.spellings import readable
from pykvd.client.recipes.waiting import read
from pykvd.client.services.paging import FIRST_PAGE, advance_page
from pykvd.client.services.recipe_keys import bookkeeping_prefixes
from pykvd.common.etcd.queue_keys import CLAIMS, FAILED

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import DeadLetter, KeyValue

PAGE: Final = 1000
"""The largest number of failed items in one response."""
# Splits the name of a failed queue item into its original name and the suffixes: that of
# `unique_key`, if any, and a revision.
_FAILED: Final = re.compile(
    rb"(?P<folder>(?:[^/]*/)*?)(?:\d{34}/\d{19}|(?P<plain>\d{34}|\d{19})|\d{16}|(?P<name>[^/]*))"
    rb"(?:/at-\d+/[^/]*)?/\d+"
)
_LANE: Final = re.compile(rb"/\d{5}/\Z")


class FailedItems:
    """Reads a queue's failed items in pages, omitting items that fail after the reading began."""

    def __init__(self, queue: BaseQueue) -> None:
        self._queue = queue
        self._request = range_request(queue.aside, prefix=True, limit=FIRST_PAGE)
        self._revision = 0
        self.count = 0
        """The number of failed items when the first page was read."""
        self.has_more = True

    def next_page(self) -> Plan[list[DeadLetter]]:
        """The next items, in the order of their keys; a page may be empty."""
        # Each page is read at the newest revision, because the first page's revision may be
        # compacted.
        page = yield from read(self._queue.engine, self._request)
        if not self._revision:
            self._revision = page.revision
            self.count = yield from self._queue.without_nested(FAILED, page.count, page.revision)
        self.has_more = page.more and bool(page.kvs)
        if self.has_more:
            advance_page(self._request, page.kvs, PAGE)
        own = [item for item in page if not self._queue.checks.is_nested(item.key, FAILED)]
        items = [item for item in own if item.create_revision <= self._revision]
        return (yield from dead_letters.with_records(self._queue, items))


def retry(queue: BaseQueue, item: KeyValue) -> Plan[bool]:
    """Put a failed item back with its priority; return False if the item is gone.

    An item of a nested queue goes back into that nested queue.
    """
    if parts := _FAILED.fullmatch(item.key.removeprefix(queue.aside)):
        folder = queue.prefix + parts["folder"]
        if (lane := _LANE.search(folder)) and not parts["plain"]:
            queue = PriorityQueue(queue.engine, folder[: lane.start()])
        else:
            queue = Queue(queue.engine, folder)
    return queue.put_back(item)


def given_name(queue: BaseQueue, key: bytes) -> bytes | None:
    """The former key of the failed item `key`, if its producer chose that key."""
    parts = _FAILED.fullmatch(key.removeprefix(queue.aside))
    return queue.prefix + parts["folder"] + parts["name"] if parts and parts["name"] else None


def retry_key(queue: BaseQueue, key: bytes) -> Plan[bool]:
    """Put the failed item with this key back into the queue; False if there is none."""
    if not key.startswith(queue.aside):
        return False
    found = yield from read(queue.engine, range_request(key))
    letters = yield from dead_letters.with_records(queue, found.kvs)
    return bool(letters) and (yield from retry(queue, letters[0]))


def namespaces_in_use(engine: Engine, prefix: bytes) -> Plan[list[bytes]]:
    """Return the namespaces from which workers have claimed or failed the items below `prefix`.

    Only claims and failed items that still exist count. b"" stands for no namespace.
    """
    found = []
    for place in bookkeeping_prefixes(prefix):
        namespace, _, name = place.partition(CLAIMS)
        if name:
            aside = namespace + Queue(engine, name).aside
            if (yield from _has_keys(engine, place)) or (yield from _has_keys(engine, aside)):
                found.append(namespace)
    return found


def _has_keys(engine: Engine, prefix: bytes) -> Plan[bool]:
    with contextlib.suppress(errors.PermissionDenied):
        if (yield from readable(engine, [prefix], None)):
            request = range_request(prefix, prefix=True, count_only=True)
            return (yield from read(engine, request)).count > 0
    return False
