"""Lists and counts the *items* of the queue NAME: the jobs that releases up to 0.15.0 have stored.

An item is the key `NAME/ITEM`. Its *claims* and *delays* are separate *helper keys* with leases,
which hide it from workers. To *adopt* an item is to convert it to a job in today's layout.
"""

from __future__ import annotations

from collections import defaultdict
from itertools import product
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core.view import outside_namespace
from pykvd.client.queues.adoption.access import allowed_namespaces
from pykvd.client.queues.adoption.cache import known_of
from pykvd.client.queues.adoption.dead_letters import dead_letter_keys
from pykvd.client.queues.adoption.keys import (
    helper_prefix,
    is_adoptable,
    is_foreign,
    item_of,
    item_prefix,
    relative_prefixes,
)
from pykvd.client.queues.queue import PAGE, Queue
from pykvd.client.services import paging
from pykvd.client.services.recipe_keys import DELAYED, queue_place
from pykvd.client.txn import get
from pykvd.client.values import KeyValue, QueueCounts
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED, FOLDER

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation


class Item(NamedTuple):
    """An item, and whether it is "waiting", "claimed" or "delayed"."""

    pair: KeyValue
    state: str


class Scan(NamedTuple):
    """The keys under `NAME/`, without their values."""

    items: list[Item]
    """The keys that the queue adopts, in the order in which workers get them."""
    foreign_key: bytes | None
    """The first key that the queue does not adopt, although a user may have meant it as a job."""
    size: int
    """The number of keys that were read."""


NO_ITEMS: Final = Scan([], None, 0)


def _hiding_keys(
    queue: Queue, namespaces: list[bytes], revision: int
) -> Plan[dict[bytes, list[KeyValue]]]:
    """Read all claims and delays, by ITEM.

    A namespace whose claims the user may not read is removed from `namespaces`.
    """
    outside = Queue(outside_namespace(queue.engine), b"")
    hiding = defaultdict(list)
    for namespace, kind in product(namespaces.copy(), (CLAIMS, DELAYS)):
        prefix = helper_prefix(queue, namespace, kind)
        try:
            for pair in (yield from outside.scan(prefix, revision)):
                hiding[pair.key[len(prefix) :]].append(pair)
                known_of(queue).used_namespaces.add(namespace)
        except errors.PermissionDenied:
            if kind == CLAIMS and namespace in namespaces:
                namespaces.remove(namespace)
    return hiding


def state_of(pair: KeyValue, hiding: list[KeyValue]) -> str:
    """Whether an item is "waiting", "claimed" or "delayed", given its claims and delays."""
    # A helper key that is older than its item was left by a deleted item with the same key.
    live = [each for each in hiding if each.lease and each.create_revision >= pair.create_revision]
    if not live:
        return "waiting"
    is_delay = live[0].create_revision == pair.create_revision or live[0].value == DELAYED
    return "delayed" if is_delay else "claimed"


def _scan_items(queue: Queue, revision: int) -> Plan[tuple[list[KeyValue], bytes | None, int]]:
    """List the keys under `NAME/`, without their values.

    Returns those that may be adoptable, the key for `Scan.foreign_key`, and how many keys were
    read.
    """
    prefix = item_prefix(queue)
    read = get(prefix, prefix=True, limit=paging.FIRST_PAGE, revision=revision, keys_only=True)
    request = read.request_range
    pairs = []
    foreign = None
    size = 0
    while request.key < request.range_end:
        (page,) = yield from queue.read(read)
        size += len(page)
        for pair in page:
            # A key that ends in `/ready` belongs to a double barrier if its value is empty, and
            # else may be an item. This scan reads no values, so assume that the value is not empty.
            # A worker reads the value and checks again before it adopts the item.
            if is_adoptable(queue, pair._replace(value=b"unread")):
                pairs.append(pair)
            elif not foreign and is_foreign(pair, pair.key[len(prefix) :]):
                foreign = pair.key
        if not (page.more and page.kvs):
            break
        paging.advance_page(request, page.kvs, PAGE)
        if place := queue_place(page[-1].key[len(prefix) :]):
            request.key = prefix_end(prefix + place.queue + FOLDER)
        if foreign and not queue.inbox:
            # `NAME/` holds keys that are not jobs, perhaps many, and `foreign` already has the one
            # that is needed to warn the user. Without `inbox` the queue adopts only generated
            # ITEMs, which begin with a digit, so read only that range from here on.
            request.key = max(request.key, prefix + b"0")
            request.range_end = prefix + b":"
    return pairs, foreign, size


def scan(queue: Queue, revision: int = 0, *, writes: bool = False) -> Plan[Scan]:
    """Read all items and their states; the result is empty if the user may not read them."""
    if (namespaces := (yield from allowed_namespaces(queue, writes=writes))) is None:
        return NO_ITEMS
    try:
        pairs, foreign, size = yield from _scan_items(queue, revision)
    except errors.PermissionDenied:
        return NO_ITEMS
    hiding = yield from _hiding_keys(queue, namespaces if pairs else [], revision)
    if not queue.has_priorities:
        pairs.sort(key=lambda pair: pair.mod_revision)
    items = [Item(each, state_of(each, hiding.get(item_of(queue, each.key), []))) for each in pairs]
    return Scan(items, foreign, size)


def probes(queue: Queue) -> Plan[list[Operation]]:
    """Return read operations that count the keys which may be items or old dead letters."""
    if (namespaces := (yield from allowed_namespaces(queue, writes=False))) is None:
        return []
    prefixes = item_prefix(queue), *relative_prefixes(queue, namespaces, FAILED)
    return [get(each, prefix=True, count_only=True) for each in prefixes]


def counts(queue: Queue, found: Scan, revision: int) -> Plan[QueueCounts]:
    """Count the items of a scan, and the old dead letters."""
    states = [each.state for each in found.items]
    failed = len((yield from dead_letter_keys(queue, revision)))
    return QueueCounts(
        states.count("waiting"), states.count("claimed"), states.count("delayed"), failed
    )
