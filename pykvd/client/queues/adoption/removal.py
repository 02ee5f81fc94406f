"""Deletes *items*, the jobs that releases up to 0.15.0 have stored, with their helper keys.

An item's *helper keys* are its claims, delays, counters of attempts and dead letters.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.core.view import outside_namespace
from pykvd.client.queues.adoption import scanning
from pykvd.client.queues.adoption.access import allowed_namespaces
from pykvd.client.queues.adoption.dead_letters import (
    dead_letter_keys,
    dead_letter_keys_of,
    error_key,
)
from pykvd.client.queues.adoption.keys import (
    COUNTERS,
    foreign_note,
    generated_id,
    helper_prefix,
    is_adoptable,
    item_of,
    relative_prefixes,
    unchanged,
)
from pykvd.client.services import batches
from pykvd.client.txn import Draft, delete, get, mod_revision
from pykvd.client.values import DeleteResult
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.queue import Queue


def cancel(queue: Queue, key: bytes) -> Plan[bool]:
    """Delete an item or its dead letters; return whether it was waiting or delayed.

    Raises ValueError if the key exists, but the queue's workers would not take it as a job.
    """
    if (namespaces := (yield from allowed_namespaces(queue, writes=True))) is None:
        return False
    item = item_of(queue, key)
    (found,) = yield from queue.read(get(key))
    if found and not is_adoptable(queue, found[0]):
        raise ValueError(f"key: {foreign_note(queue, key)}")
    if not found and generated_id(item):
        # If an old release's `get` had deleted the item but could not deliver it to its caller, it
        # put the item back as `KEY/at-...`.
        (found,) = yield from queue.read(get(key + b"/at-", prefix=True, limit=1))
    if not found:
        letters = yield from dead_letter_keys_of(queue, item)
        yield from _delete(queue, letters + [error_key(queue, each) for each in letters])
        return False
    pair = found[0]
    item = item_of(queue, pair.key)
    claims = [helper_prefix(queue, each, CLAIMS) + item for each in namespaces]
    hiding = yield from batches.read(outside_namespace(queue.engine), claims, 0, None)
    draft = Draft().when(mod_revision(pair.key) == pair.mod_revision).then(delete(pair.key))
    draft.when(*unchanged(queue, claims, hiding))
    draft.then(*(delete(each + item) for each in _deletable_prefixes(queue, namespaces)))
    if not (yield from queue.commit(draft)):
        return (yield from cancel(queue, key))
    return scanning.state_of(pair, [each for each in hiding if each]) != "claimed"


def _deletable_prefixes(queue: Queue, namespaces: list[bytes]) -> list[bytes]:
    """The prefixes of an item's claims, counters and delays that the client can delete."""
    claims = relative_prefixes(queue, namespaces, CLAIMS)
    counters = [each + counter for each in claims for counter in COUNTERS]
    return [*claims, *counters, *relative_prefixes(queue, namespaces, DELAYS)]


def clear(queue: Queue) -> Plan[int]:
    """Delete all items and old dead letters with their helper keys; return their number."""
    if (namespaces := (yield from allowed_namespaces(queue, writes=True))) is None:
        return 0
    keys = [each.pair.key for each in (yield from scanning.scan(queue, writes=True)).items]
    if queue.inbox:
        pairs = yield from batches.read(queue.engine, keys, 0, None)
        keys = [each.key for each in pairs if each and is_adoptable(queue, each)]
    letters = yield from dead_letter_keys(queue, 0)
    count = yield from _delete(queue, keys + letters)
    items = {item_of(queue, key) for key in keys}
    helpers = [error_key(queue, each) for each in letters]
    with contextlib.suppress(errors.PermissionDenied):
        for prefix in _deletable_prefixes(queue, namespaces) if items else ():
            found = yield from queue.scan(prefix, keys_only=True)
            helpers += [each.key for each in found if each.key[len(prefix) :] in items]
        yield from _delete(queue, helpers)
    return count


def _delete(queue: Queue, keys: list[bytes]) -> Plan[int]:
    deleted = 0

    def send(some: slice, _: int) -> Plan[None]:
        nonlocal deleted
        done = yield from queue.commit(Draft().then(*map(delete, keys[some])))
        deleted += sum(each.deleted for each in done.responses if isinstance(each, DeleteResult))

    yield from batches.in_batches(queue.engine, [*map(len, keys)], send, lambda most: most)
    return deleted
