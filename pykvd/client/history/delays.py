"""Finds the delayed items of queues. An item that is deleted and written again has no delay."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.inputs import requests
from pykvd.client.services import calls, paging
from pykvd.client.services.recipe_keys import bookkeeping_prefixes, delayed_item, queue_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

KEYS_AT_ONCE = 1000


def bookkeeping_prefixes_of(keys: Iterable[bytes]) -> list[bytes]:
    """Return the possible prefixes of the keys that mark these queue items claimed or delayed."""
    queues = set(map(queue_of, keys)) - {b""}
    return [prefix for queue in queues for prefix in bookkeeping_prefixes(queue)]


def delayed(
    engine: Engine, keys: Collection[bytes], revision: int, timeout: Duration | None
) -> Plan[set[bytes]]:
    """Return those of the keys that are delayed items at a revision, if the user may see that."""
    return (yield from delayed_in_queues_of(engine, keys, revision, timeout)).intersection(keys)


def delayed_in_queues_of(
    engine: Engine, keys: Collection[bytes], revision: int, timeout: Duration | None
) -> Plan[set[bytes]]:
    """Return all delayed items, at a revision, of the queues to which these keys belong."""
    items: set[bytes] = set()
    for prefix in bookkeeping_prefixes_of(keys):
        request = requests.range_request(prefix, prefix=True, revision=revision, limit=KEYS_AT_ONCE)
        with contextlib.suppress(errors.PermissionDenied):
            while True:
                page = yield from calls.range_(engine, request, timeout)
                items.update(delayed_item(pair) for pair in page if pair.lease)
                if not page.more:
                    break
                paging.advance_page(request, page.kvs, KEYS_AT_ONCE)
    return items


def cut_short(
    engine: Engine, keys: Collection[bytes], deletion: int, timeout: Duration | None
) -> Plan[list[bytes]]:
    """Return the deleted queue items that an undo would release before their delay is over.

    These are the keys that were delayed before the deletion, unless the delay is known to have
    ended since.
    """
    before = yield from delayed(engine, keys, deletion - 1, timeout)
    # A queue item's delay is timed by a separate leased key. If the deletion removed only the item,
    # that timer kept running, so leave out the items whose timer has expired by now.
    running = yield from delayed(engine, before, deletion, timeout)
    ended = running - (yield from delayed(engine, running, 0, timeout))
    return sorted(before - ended)
