"""Finds queues and schedules by scanning all keys, since the store keeps no list of them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client.core import methods
from pykvd.client.inputs.requests import range_request
from pykvd.client.services import paging
from pykvd.client.services.recipe_keys import queue_place
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.common.etcd.queue_keys import FOLDER

if TYPE_CHECKING:
    import re

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan

PAGE: Final = 5000
"""The most keys that one request reads."""


class Found(NamedTuple):
    """What a search has found: keys, or the names of queues or schedules."""

    names: set[bytes]
    revision: int
    """The revision to pass as `since` to a later search, which then finds all newer keys."""


def find_keys(engine: Engine, prefix: bytes, pattern: re.Pattern[bytes], since: int) -> Plan[Found]:
    """Find the keys under `prefix` that match `pattern` and were put after the revision `since`.

    A queue may have millions of keys, so when a page ends inside a queue, the rest of that queue is
    skipped.
    """
    request = range_request(prefix, prefix=True, keys_only=True, limit=paging.FIRST_PAGE)
    request.min_mod_revision = since and since + 1
    found = set[bytes]()
    revision = 0
    while request.range_end == FROM_KEY or request.key < request.range_end:
        page = yield from engine.call(methods.RANGE, request)
        revision = revision or page.header.revision
        pairs = page.kvs[:]
        # Nearly all keys are of no interest, so do as little as possible for each.
        found.update(filter(pattern.search, [each.key for each in pairs]))
        if not (page.more and pairs):
            break
        paging.advance_page(request, pairs[-paging.FIRST_PAGE :], PAGE)
        if (place := queue_place(pairs[-1].key)) and (place.id or _has_jobs(found, place.queue)):
            request.key = prefix_end(place.queue + FOLDER)
            request.limit = min(request.limit, paging.FIRST_PAGE * paging.GROWTH)
    return Found(found, revision)


def _has_jobs(keys: set[bytes], queue: bytes) -> bool:
    return any(place.id and place.queue == queue for place in map(queue_place, keys) if place)
