"""The forms of the keys that releases up to 0.15.0 wrote for a queue, and the job IDs they get.

An *item* is a job that those releases stored for the queue NAME, in the key `NAME/ITEM`. Its
*helper keys* are its claims, delays, counters of attempts and dead letters (see the package's
docstring). To *adopt* an item is to convert it to a job in today's layout. A *full key* includes
the client's *namespace*, the prefix that the client adds to all keys.
"""

from __future__ import annotations

import hashlib
import re
from typing import TYPE_CHECKING, Final

from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.core.origins import set_guard
from pykvd.client.queues import layout
from pykvd.client.queues.queue import FIRST_PRIORITY, Queue
from pykvd.client.services.recipe_keys import queue_place
from pykvd.client.txn import get, mod_revision
from pykvd.common.etcd.holders import is_no_item
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED, FOLDER, nested_folder

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue

ERRORS: Final = b"\0errors/"
COUNTERS: Final = b"attempts/", b"returns/", b"repeats/"
# Matches an ITEM that `put` of 0.8.0 to 0.15.0 has generated, without or with a priority. The
# suffix `/at-...` marks an item that `get` had deleted but could not deliver, and so put back.
_GENERATED: Final = rb"(?:(?P<plain>\d{34})|(?P<ranked>\d{5}/\d{34})/\d{19})(?:/at-\d+/\d+)?"
_GENERATED_ITEM: Final = re.compile(_GENERATED)
_GENERATED_KEY: Final = re.compile(rb"(?P<name>.*?)/" + _GENERATED, re.DOTALL)
_PRIORITY: Final = re.compile(rb"\d{5}/")
# Matches the ITEM of a priority queue of etcd's Go client, and of releases up to 0.7.0.
_GO_RANKED: Final = re.compile(rb"\d{5}/\d{16}")


def item_prefix(queue: Queue) -> bytes:
    """`NAME/`, the prefix of the queue's items."""
    return queue.name + b"/"


def item_of(queue: Queue, key: bytes) -> bytes:
    """The ITEM in `NAME/ITEM`."""
    return key[len(queue.name) + 1 :]


def full_prefix(queue: Queue) -> bytes:
    """`NAME/` as a full key."""
    return prefix_of(queue.engine) + item_prefix(queue)


def helper_prefix(queue: Queue, namespace: bytes, kind: bytes) -> bytes:
    """The full prefix of the helper keys of one kind, as a client in `namespace` wrote them."""
    return namespace + kind + full_prefix(queue)[len(namespace) :]


def relative_prefixes(queue: Queue, namespaces: list[bytes], kind: bytes) -> list[bytes]:
    """Return the prefixes of one kind of helper keys, without the client's own namespace.

    Those of `namespaces` that lie outside the client's namespace are left out.
    """
    own = prefix_of(queue.engine)
    return [
        helper_prefix(queue, each, kind)[len(own) :] for each in namespaces if each.startswith(own)
    ]


def _is_own(item: bytes) -> bool:
    """Whether a key `NAME/ITEM` belongs to the queue NAME, and not to one such as `NAME/sub`."""
    return bool(item) and FOLDER not in item and ERRORS not in item and not nested_folder(item)


def is_adoptable(queue: Queue, pair: KeyValue) -> bool:
    """Whether the queue takes this key under `NAME/` as a job."""
    item = item_of(queue, pair.key)
    if _GENERATED_ITEM.fullmatch(item):
        return True
    return queue.inbox and _is_own(item) and not is_no_item(pair.key, pair.lease, pair.value)


def is_foreign(pair: KeyValue, item: bytes) -> bool:
    """Whether a user may have meant this key, which the queue does not adopt, to be a job.

    False for the keys of other queues, and for those of locks and similar recipes.
    """
    is_others = queue_place(item) or ERRORS in item or nested_folder(item)
    return not (is_others or is_no_item(pair.key, pair.lease, b""))


def is_old_key(queue: Queue, key: bytes) -> bool:
    """Whether a key may be that of an item of this queue."""
    return key.startswith(item_prefix(queue)) and _is_own(item_of(queue, key))


def queue_name(key: bytes) -> bytes | None:
    """Return the name of the queue to which an item or old dead letter belongs; else None."""
    namespace, is_failed, rest = key.partition(FAILED)
    if CLAIMS in key or DELAYS in key or ERRORS in key:
        return None
    item_key = namespace + rest.rpartition(b"/")[0] if is_failed else key
    if found := _GENERATED_KEY.fullmatch(item_key):
        return found["name"]
    return item_key.rpartition(b"/")[0] or None if is_failed else None


def foreign_note(queue: Queue, key: bytes) -> str:
    """Return the warning that the queue ignores this key under `NAME/`."""
    if FOLDER in key[len(queue.name) :]:
        return f"the queue {quoted(queue.name)} leaves {quoted(key)} alone, as it contains '#/'"
    return (
        f"the queue {quoted(queue.name)} leaves {quoted(key)} alone, and any other key under "
        f"{quoted(item_prefix(queue))} that it has not made; if those keys are jobs, have the "
        "workers open the queue with inbox=True"
    )


def priority_of(queue: Queue, item: bytes) -> int:
    """The priority with which an ITEM begins; 0 if it has none."""
    found = _PRIORITY.match(item)
    is_ranked = (
        queue.has_priorities or _GENERATED_ITEM.fullmatch(item) or _GO_RANKED.fullmatch(item)
    )
    return min(int(found[0][:-1]), layout.MAX_PRIORITY) if found and is_ranked else 0


def generated_id(item: bytes) -> bytes | None:
    """The job ID for an ITEM that an old `put` generated; None if a program chose the ITEM."""
    found = _GENERATED_ITEM.fullmatch(item)
    return (found["ranked"] or FIRST_PRIORITY + found["plain"]) if found else None


def id_beginning(priority: int, item: bytes) -> bytes:
    """Return the start of the job ID for an ITEM that a program chose, rather than an old `put`.

    Job IDs sort by priority and then by a time. This ID has a hash of the ITEM in place of the
    time. The hash begins with 0, so the job sorts before all new jobs of its priority. The caller
    appends the item's revision.
    """
    digest = int.from_bytes(hashlib.sha256(item).digest()) % 10**18
    return layout.priority_text(priority) + b"%019d" % digest


def id_of(queue: Queue, key: bytes) -> Plan[bytes | None]:
    """The ID of the latest job that was made by adopting the item `key`; None if none is known."""
    keys = queue.keys
    item = item_of(queue, key)
    if job_id := generated_id(item):
        beginnings = {job_id}
    else:
        (named,) = yield from queue.read(get(keys.name + item))
        if named:
            return named[0].value
        ranked = Queue(queue.engine, queue.name, has_priorities=True)
        beginnings = {id_beginning(priority, item) for priority in (0, priority_of(ranked, item))}
    places = [
        (each, start) for each in (keys.job, keys.result, keys.failed) for start in beginnings
    ]
    reads = [get(a + b, prefix=True, descending=True, limit=1, keys_only=True) for a, b in places]
    found = yield from queue.read(*reads)
    ids = [
        each[0].key[len(folder) :] for (folder, _), each in zip(places, found, strict=True) if each
    ]
    return max(ids, default=None)


def time_of(queue: Queue, key: bytes) -> int:
    """When an item was put, in Unix nanoseconds; 0 if its key contains no timestamp."""
    job_id = generated_id(item_of(queue, key)) or b""
    return layout.time_in(job_id[layout.PRIORITY_BYTES :])


def unchanged(queue: Queue, keys: list[bytes], found: list[KeyValue | None]) -> list[Condition]:
    """Txn conditions that each of these full keys is still as in `found`; None means absent."""
    pairs = zip(keys, found, strict=True)
    conditions = [mod_revision(key) == (pair.mod_revision if pair else 0) for key, pair in pairs]
    for condition in conditions if prefix_of(queue.engine) else ():
        set_guard(condition, b"")  # the key is complete: do not prepend the namespace
    return conditions
