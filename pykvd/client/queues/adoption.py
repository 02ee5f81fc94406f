r"""Takes over the queues that releases up to 0.15.0 have stored, or still store.

Those releases keep these keys for the *item* `NAME/ITEM`, whose value is the payload:

| key                                     | holds                                                |
| --------------------------------------- | ---------------------------------------------------- |
| `__claims/NAME/ITEM`, with a lease      | a worker has the item, or it is delayed              |
| `__delays/NAME/ITEM`, with a lease      | its put has delayed it                               |
| `__claims/NAME/attempts/ITEM`           | the attempts, as the key's version                   |
| `__claims/NAME/returns/ITEM`            | the attempts that do not count, as its version       |
| `__claims/NAME/repeats/ITEM`            | a count that is no longer used                       |
| `__failed/NAME/ITEM/REVISION`           | the payload of a dead letter                         |
| `__failed/NAME\0errors/ITEM/REVISION`   | JSON about that dead letter's error                  |

The keys in the table are *helper keys*: *claims* and *delays*, which hide an item from workers, the
*counters* of attempts, and *old dead letters*. A client with a namespace wrote them inside it. So
for the queue `app/mail`, a claim may begin with `__claims/app/mail/` or with `app/__claims/mail/`,
and each such possible namespace is searched. A *full key* includes the namespace of the present
client.

A worker *adopts* an item with one Txn, which deletes the item, if no *old worker* (one of those
releases) has claimed it, and writes a running job in today's `layout`. So old and new workers never
both run it. Items that are claimed or delayed, and old dead letters, stay where they are.

A *scan* lists the keys under `NAME/` to find the items. A queue adopts the keys whose ITEM an old
`put` has generated; with `inbox` it also adopts keys that programs have named themselves. A
*marker* is the small key that holds a job's state in today's layout.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import re
from bisect import bisect_right
from collections import defaultdict, deque
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import accumulate, product
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.core.origins import set_guard
from pykvd.client.core.view import outside_namespace
from pykvd.client.queues import layout
from pykvd.client.queues.layout import Marker, Record
from pykvd.client.queues.producing import Producer
from pykvd.client.queues.queue import FIRST_PRIORITY, PAGE, Queue, does_not_fit
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import batches, calls, paging
from pykvd.client.services.cancellation import bounded
from pykvd.client.services.recipe_keys import DELAYED, bookkeeping_prefixes, queue_place
from pykvd.client.txn import Draft, delete, get, mod_revision, nested, put, version
from pykvd.client.values import DeadLetter, DeleteResult, KeyValue, QueueCounts
from pykvd.common import clocks
from pykvd.common.etcd.holders import is_no_item
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED, FOLDER, nested_folder

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Condition, Operation
    from pykvd.pb import rpc_pb2 as rpc

    Write = Callable[[rpc.TxnRequest], Plan[rpc.TxnResponse]]

NAMESPACES_MAX: Final = 9
"""The most namespaces, besides the client's, that are searched for helper keys; shortest first."""
PERMISSIONS_S: Final = 60.0
"""Seconds until the user's permissions are looked up again."""
SHORT_SCAN: Final = 200
"""A scan of at most this many keys is cheap, so the next one needs no pause; see `SCAN_REST`."""
SCAN_REST: Final = 20
"""After a scan of more than SHORT_SCAN keys, the next waits this many times its duration."""
AT_ONCE: Final = 16
"""The most items that one Txn adopts."""
BYTES_AT_ONCE: Final = 512 << 10
"""The most bytes of payloads that one Txn adopts, unless a single item has more."""
_ERRORS: Final = b"\0errors/"
_COUNTERS: Final = b"attempts/", b"returns/", b"repeats/"
# Matches an ITEM that `put` of 0.8.0 to 0.15.0 has generated, without or with a priority. The
# suffix `/at-...` marks an item that an interrupted `get` has put back.
_MADE: Final = rb"(?:(?P<plain>\d{34})|(?P<ranked>\d{5}/\d{34})/\d{19})(?:/at-\d+/\d+)?"
_MADE_ITEM: Final = re.compile(_MADE)
_MADE_KEY: Final = re.compile(rb"(?P<name>.*?)/" + _MADE, re.DOTALL)
_PRIORITY: Final = re.compile(rb"\d{5}/")
# Matches the ITEM of a priority queue of etcd's Go client, and of releases up to 0.7.0.
_GO_RANKED: Final = re.compile(rb"\d{5}/\d{16}")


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


@dataclass
class _Known:
    """What a client remembers of a queue's items."""

    namespaces: dict[bool, tuple[list[bytes] | None, float]] = field(default_factory=dict)
    """Caches `_namespaces`: for reading (False) and writing (True), the result and its expiry."""
    used_namespaces: set[bytes] = field(default_factory=set)
    """The namespaces where helper keys have been seen.

    Before an adoption, each item's helper keys are read only in these.
    """
    waiting: deque[bytes] = field(default_factory=deque)
    """The keys of the items that the last scan found waiting, until this client tries them."""
    scan_at: float = -math.inf
    """The earliest time of the next scan."""
    is_backlog: bool = False
    """Whether most keys of the last scan were waiting items.

    Such a scan was not wasted, so the next one may begin as soon as those items have been tried.
    """
    at_once: int = AT_ONCE
    """How many items one Txn adopts; halved when the server refuses a Txn as too large."""
    has_warned: bool = False


@lru_cache(maxsize=1024)
def _known(_client: object, _name: bytes, _has_priorities: bool, _inbox: bool) -> _Known:
    return _Known()


def _known_of(queue: Queue) -> _Known:
    return _known(queue.engine.writers, _whole(queue), queue.has_priorities, queue.inbox)


# Keys


def _prefix(queue: Queue) -> bytes:
    return queue.name + b"/"


def _item_of(queue: Queue, key: bytes) -> bytes:
    """The ITEM in `NAME/ITEM`."""
    return key[len(queue.name) + 1 :]


def _whole(queue: Queue) -> bytes:
    """`NAME/` as a full key."""
    return prefix_of(queue.engine) + _prefix(queue)


def _helpers(queue: Queue, namespace: bytes, kind: bytes) -> bytes:
    """The full prefix of the helper keys of one kind, as a client in `namespace` wrote them."""
    return namespace + kind + _whole(queue)[len(namespace) :]


def _within(queue: Queue, namespaces: list[bytes], kind: bytes) -> list[bytes]:
    """Return the prefixes of one kind of helper keys, without the client's own namespace.

    Those of `namespaces` that lie outside the client's namespace are left out.
    """
    own = prefix_of(queue.engine)
    return [_helpers(queue, each, kind)[len(own) :] for each in namespaces if each.startswith(own)]


def _is_own(item: bytes) -> bool:
    """Whether a key `NAME/ITEM` belongs to the queue NAME, and not to one such as `NAME/sub`."""
    return bool(item) and FOLDER not in item and _ERRORS not in item and not nested_folder(item)


def _is_adoptable(queue: Queue, pair: KeyValue) -> bool:
    item = _item_of(queue, pair.key)
    if _MADE_ITEM.fullmatch(item):
        return True
    return queue.inbox and _is_own(item) and not is_no_item(pair.key, pair.lease, pair.value)


def _is_foreign(pair: KeyValue, item: bytes) -> bool:
    """Whether a key that the queue does not adopt may yet be meant as a job."""
    is_others = queue_place(item) or _ERRORS in item or nested_folder(item)
    return not (is_others or is_no_item(pair.key, pair.lease, b""))


def is_old_key(queue: Queue, key: bytes) -> bool:
    """Whether a key may be that of an item of this queue."""
    return key.startswith(_prefix(queue)) and _is_own(_item_of(queue, key))


def queue_name(key: bytes) -> bytes | None:
    """Return the name of the queue to which an item or old dead letter belongs; else None."""
    namespace, is_failed, rest = key.partition(FAILED)
    if CLAIMS in key or DELAYS in key or _ERRORS in key:
        return None
    item_key = namespace + rest.rpartition(b"/")[0] if is_failed else key
    if found := _MADE_KEY.fullmatch(item_key):
        return found["name"]
    return item_key.rpartition(b"/")[0] or None if is_failed else None


def foreign_note(queue: Queue, key: bytes) -> str:
    """Return the warning that the queue ignores this key under `NAME/`."""
    if FOLDER in key[len(queue.name) :]:
        return f"the queue {quoted(queue.name)} leaves {quoted(key)} alone, as it contains '#/'"
    return (
        f"the queue {quoted(queue.name)} leaves {quoted(key)} alone, and any other key under "
        f"{quoted(_prefix(queue))} that it has not made; if those keys are jobs, have the workers "
        "open the queue with inbox=True"
    )


def _priority(queue: Queue, item: bytes) -> int:
    found = _PRIORITY.match(item)
    is_ranked = queue.has_priorities or _MADE_ITEM.fullmatch(item) or _GO_RANKED.fullmatch(item)
    return min(int(found[0][:-1]), layout.MAX_PRIORITY) if found and is_ranked else 0


def _made_id(item: bytes) -> bytes | None:
    """The job ID for an ITEM whose name a queue generated; None if the user chose the name."""
    found = _MADE_ITEM.fullmatch(item)
    return (found["ranked"] or FIRST_PRIORITY + found["plain"]) if found else None


def _id_beginning(priority: int, item: bytes) -> bytes:
    """Return the start of the job ID for an ITEM that a program has named itself.

    Job IDs sort by priority and then by a time. This ID has a hash of the ITEM in place of the
    time. The hash begins with 0, so the job sorts before all new jobs of its priority. The caller
    appends the item's revision.
    """
    digest = int.from_bytes(hashlib.sha256(item).digest()) % 10**18
    return layout.priority_text(priority) + b"%019d" % digest


def id_of(queue: Queue, key: bytes) -> Plan[bytes | None]:
    """The ID of the latest job that the item `key` has become; None if there is no trace of one."""
    keys = queue.keys
    item = _item_of(queue, key)
    if job_id := _made_id(item):
        beginnings = {job_id}
    else:
        (named,) = yield from queue.read(get(keys.name + item))
        if named:
            return named[0].value
        ranked = Queue(queue.engine, queue.name, has_priorities=True)
        beginnings = {_id_beginning(priority, item) for priority in (0, _priority(ranked, item))}
    places = [
        (each, start) for each in (keys.job, keys.result, keys.failed) for start in beginnings
    ]
    reads = [get(a + b, prefix=True, descending=True, limit=1, keys_only=True) for a, b in places]
    found = yield from queue.read(*reads)
    ids = [
        each[0].key[len(folder) :] for (folder, _), each in zip(places, found, strict=True) if each
    ]
    return max(ids, default=None)


# Reading


def _namespaces(
    queue: Queue, *, writes: bool, deadline: float | None = None
) -> Plan[list[bytes] | None]:
    """Return the possible namespaces of the queue's helper keys that the user may access.

    Returns None if the user may not access `NAME/` itself. With `writes`, access includes writing.
    """
    engine = queue.engine
    known = _known_of(queue).namespaces
    if writes not in known or engine.clock() >= known[writes][1]:
        whole = _whole(queue)
        is_allowed = yield from _permissions(engine, deadline, writes=writes)
        starts = [each.partition(CLAIMS)[0] for each in bookkeeping_prefixes(whole)[::2]]
        possible = dict.fromkeys([prefix_of(engine), *starts[:NAMESPACES_MAX]])
        allowed = [
            each
            for each in possible
            if len(each) < len(whole) - 1 and is_allowed(_helpers(queue, each, CLAIMS))
        ]
        known[writes] = allowed if is_allowed(whole) else None, engine.clock() + PERMISSIONS_S
    return known[writes][0]


def _permissions(
    engine: Engine, deadline: float | None, *, writes: bool
) -> Plan[Callable[[bytes], bool]]:
    """Return a function that is False for a full key if the user's roles certainly forbid it.

    The roles are read because simply trying a forbidden key would leave a denial in the server's
    audit log.
    """
    user = engine.user()
    granted = []
    try:
        if not (user and (yield from calls.auth_status(engine, bounded(engine, deadline))).enabled):
            return lambda _: True
        for role in (yield from calls.user_roles(engine, user, bounded(engine, deadline))):
            if role == "root":
                return lambda _: True
            granted += yield from calls.permissions(engine, role, bounded(engine, deadline))
    except errors.Unavailable:
        raise
    except errors.EtcdError:  # such as Unimplemented
        return lambda _: True

    def is_allowed(key: bytes) -> bool:
        kinds = {
            kind for kind, first, end in granted if first <= key and (key < end or end == FROM_KEY)
        }
        return "readwrite" in kinds or ("read" in kinds and ("write" in kinds or not writes))

    return is_allowed


def _hiding_keys(
    queue: Queue, namespaces: list[bytes], revision: int
) -> Plan[dict[bytes, list[KeyValue]]]:
    """Read all claims and delays, by ITEM.

    A namespace whose claims the user may not read is removed from `namespaces`.
    """
    outside = Queue(outside_namespace(queue.engine), b"")
    hiding = defaultdict(list)
    for namespace, kind in product(namespaces.copy(), (CLAIMS, DELAYS)):
        prefix = _helpers(queue, namespace, kind)
        try:
            for pair in (yield from outside.scan(prefix, revision)):
                hiding[pair.key[len(prefix) :]].append(pair)
                _known_of(queue).used_namespaces.add(namespace)
        except errors.PermissionDenied:
            if kind == CLAIMS and namespace in namespaces:
                namespaces.remove(namespace)
    return hiding


def _state(pair: KeyValue, hiding: list[KeyValue]) -> str:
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
    prefix = _prefix(queue)
    read = get(prefix, prefix=True, limit=paging.FIRST_PAGE, revision=revision, keys_only=True)
    request = read.request_range
    pairs = []
    foreign = None
    size = 0
    while request.key < request.range_end:
        (page,) = yield from queue.read(read)
        size += len(page)
        for pair in page:
            # A key named `ready` is a double barrier's if its value is empty, and else may be an
            # item. This scan reads no values, so assume one; `_read_adoptions` checks again.
            if _is_adoptable(queue, pair._replace(value=b"unread")):
                pairs.append(pair)
            elif not foreign and _is_foreign(pair, pair.key[len(prefix) :]):
                foreign = pair.key
        if not (page.more and page.kvs):
            break
        paging.advance_page(request, page.kvs, PAGE)
        if place := queue_place(page[-1].key[len(prefix) :]):
            request.key = prefix_end(prefix + place.queue + FOLDER)
        if foreign and not queue.inbox:
            # `NAME/` holds unrelated data, perhaps a lot, and one such key is enough for the
            # warning. Without `inbox` every ITEM begins with a digit, so read only that range.
            request.key = max(request.key, prefix + b"0")
            request.range_end = prefix + b":"
    return pairs, foreign, size


def scan(queue: Queue, revision: int = 0, *, writes: bool = False) -> Plan[Scan]:
    """Read all items and their states; the result is empty if the user may not read them."""
    if (namespaces := (yield from _namespaces(queue, writes=writes))) is None:
        return NO_ITEMS
    try:
        pairs, foreign, size = yield from _scan_items(queue, revision)
    except errors.PermissionDenied:
        return NO_ITEMS
    hiding = yield from _hiding_keys(queue, namespaces if pairs else [], revision)
    if not queue.has_priorities:
        pairs.sort(key=lambda pair: pair.mod_revision)
    items = [Item(each, _state(each, hiding.get(_item_of(queue, each.key), []))) for each in pairs]
    return Scan(items, foreign, size)


def probes(queue: Queue) -> Plan[list[Operation]]:
    """Return read operations that count the keys which may be items or old dead letters."""
    if (namespaces := (yield from _namespaces(queue, writes=False))) is None:
        return []
    prefixes = _prefix(queue), *_within(queue, namespaces, FAILED)
    return [get(each, prefix=True, count_only=True) for each in prefixes]


def counts(queue: Queue, found: Scan, revision: int) -> Plan[QueueCounts]:
    """Count the items of a scan, and the old dead letters."""
    states = [each.state for each in found.items]
    failed = len((yield from _dead_letter_keys(queue, revision)))
    return QueueCounts(
        states.count("waiting"), states.count("claimed"), states.count("delayed"), failed
    )


def time_of(queue: Queue, key: bytes) -> int:
    """When an item was put, in Unix nanoseconds; 0 if its key does not tell."""
    job_id = _made_id(_item_of(queue, key)) or b""
    return layout.time_in(job_id[layout.PRIORITY_BYTES :])


# Taking


class _Adoption(NamedTuple):
    """A waiting item, and what is needed to make it a job."""

    pair: KeyValue
    job_id: bytes
    record: Record
    removal: Draft
    """The Txn that deletes the item and its counters, unless they changed since they were read."""
    is_name_used: bool
    """Whether the queue already has a job with the item's name."""


class OldItems:
    """Finds and adopts a queue's waiting items, for one call of `get`, `claim` or `work`."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._known = _known_of(queue)
        self._too_large: set[tuple[bytes, int]] = set()

    def reads(self, deadline: float | None) -> Plan[list[Operation]]:
        """Return a read that finds any key under `NAME/`; no read if the user may not adopt."""
        if (yield from _namespaces(self._queue, writes=True, deadline=deadline)) is None:
            return []
        return [get(_prefix(self._queue), prefix=True, limit=1, keys_only=True)]

    def note_denial(self) -> None:
        """After PermissionDenied, ignore the keys under `NAME/` for `PERMISSIONS_S`."""
        self._known.namespaces[True] = None, self._queue.engine.clock() + PERMISSIONS_S

    def refresh(self, *, is_any: bool) -> Plan[None]:
        """Scan the items if there are any, unless a long scan was made a short time ago."""
        known = self._known
        clock = self._queue.engine.clock
        began = clock()
        if not is_any:
            known.waiting.clear()
            known.scan_at = -math.inf
        elif began >= known.scan_at or (known.is_backlog and not known.waiting):
            found = yield from scan(self._queue, writes=True)
            waiting = [each.pair for each in found.items if each.state == "waiting"]
            known.waiting = deque(
                each.key for each in waiting if (each.key, each.mod_revision) not in self._too_large
            )
            known.is_backlog = 2 * len(known.waiting) > found.size
            rest = SCAN_REST * (clock() - began) if found.size > SHORT_SCAN else 0
            known.scan_at = began + rest
            if found.foreign_key and not known.has_warned:
                known.has_warned = True
                jobs_logger().warning("%s", foreign_note(self._queue, found.foreign_key))

    def first_priority(self) -> bytes | None:
        """The first waiting item's priority, as the prefix of a job ID; None if no item waits."""
        queue = self._queue
        try:
            item = _item_of(queue, self._known.waiting[0])
        except IndexError:
            return None
        return layout.priority_text(_priority(queue, item) if queue.has_priorities else 0)

    def take(self, write: Write, run: bytes | None, count: int) -> Plan[list[tuple[Marker, bytes]]]:
        """Adopt up to `count` items of the most urgent priority; return markers and payloads.

        `run` is the prefix under which the worker keeps the markers of its running jobs.
        `Queue.get` passes None: the items are then deleted, and no jobs are written.
        """
        queue = self._queue
        known = self._known
        try:
            namespaces = (yield from _namespaces(queue, writes=True)) or []
            used = [each for each in namespaces if each in known.used_namespaces]
            chosen = yield from self._choose(min(count, known.at_once), used)
            unused = [each for each in namespaces if each not in used]
            return (yield from self._adopt(write, run, chosen, unused))
        except BaseException:
            # `_choose` has removed its items from `known.waiting`, but they may not have been
            # adopted. Force a new scan, so that later items do not overtake them.
            known.scan_at = queue.hints.upkeep_at = -math.inf
            raise

    def _choose(self, count: int, namespaces: list[bytes]) -> Plan[list[_Adoption]]:
        """Read the first items that are still waiting; other workers may have taken many."""
        priority = self.first_priority()
        many = count
        found: list[_Adoption] = []
        while not found and priority and self.first_priority() == priority:
            keys: list[bytes] = []
            with contextlib.suppress(IndexError):  # another thread has taken the last one
                while len(keys) < many and self.first_priority() == priority:
                    keys.append(self._known.waiting.popleft())
            found = yield from _read_adoptions(self._queue, keys, namespaces)
            many = min(2 * many, 4 * AT_ONCE)
        sizes = list(accumulate(len(each.pair.value) for each in found[:count]))
        fitting = max(bisect_right(sizes, BYTES_AT_ONCE), 1)
        self._keep(found[fitting:])
        return found[:fitting]

    def _keep(self, chosen: list[_Adoption]) -> None:
        """Return items that were not adopted to the front of the waiting ones."""
        self._known.waiting.extendleft(each.pair.key for each in reversed(chosen))

    def _adopt(
        self, write: Write, run: bytes | None, chosen: list[_Adoption], unused: list[bytes]
    ) -> Plan[list[tuple[Marker, bytes]]]:
        """Adopt the chosen items.

        No helper keys were read in the `unused` namespaces, so the Txn requires that those still
        have no claim or counter.
        """
        queue = self._queue
        conditions = _has_no_claims(queue, unused)
        for each in chosen:
            if each.is_name_used:
                # An item that a program has named becomes a job with that name. Such a job exists
                # already, and a name has at most one job. So update that job with the item's value,
                # as `put(name=...)` would.
                producer = Producer(queue, _priority(queue, each.record.name or b""), 0)
                removal = each.removal.when(*conditions)
                deadline = queue.engine.deadline(None)
                if not (
                    yield from producer.try_named(each.pair.value, each.record, removal, deadline)
                ):
                    self._known.used_namespaces.update(unused)
                queue.hints.upkeep_at = -math.inf
        if not (chosen := [each for each in chosen if not each.is_name_used]):
            return []
        batch = (
            Draft().when(*conditions).then(*(nested(self._adopting(each, run)) for each in chosen))
        )
        try:
            response = yield from write(Draft().then(nested(batch)).request)
        except (errors.EtcdError, ValueError) as error:
            if isinstance(error, errors.NoSpace) or not does_not_fit(error):
                raise
            self._note_refusal(chosen, error)
            return []
        outcome = response.responses[0].response_txn
        if not outcome.succeeded:  # an old worker has written a claim in an `unused` namespace
            self._known.used_namespaces.update(unused)
            self._keep(chosen)
        place = run or queue.keys.ready
        revision = response.header.revision
        return [
            (Marker(place + each.job_id, each.job_id, revision, each.record), each.pair.value)
            for each, done in zip(chosen, outcome.responses, strict=False)
            if done.response_txn.succeeded
        ]

    def _adopting(self, item: _Adoption, run: bytes | None) -> Draft:
        keys = self._queue.keys
        draft = item.removal
        if run:
            draft.then(put(keys.job + item.job_id, item.pair.value, lease=item.pair.lease or None))
            draft.then(put(run + item.job_id, item.record.encode()))
            if name := item.record.name:
                draft.when(version(keys.name + name) == 0).then(put(keys.name + name, item.job_id))
        return draft

    def _note_refusal(self, chosen: list[_Adoption], error: Exception) -> None:
        """After a Txn was too large, try fewer items at once; skip one that alone is too large."""
        if len(chosen) > 1:
            self._known.at_once = len(chosen) // 2
            self._keep(chosen)
            return
        pair = chosen[0].pair
        self._too_large.add((pair.key, pair.mod_revision))
        text = "cannot take %s, which stays for get() or a higher request limit: %s"
        jobs_logger().warning(text, quoted(pair.key), str(error))


def _read_adoptions(
    queue: Queue, keys: list[bytes], namespaces: list[bytes]
) -> Plan[list[_Adoption]]:
    """Read items with their helper keys in these namespaces, and return those that are waiting."""
    own = prefix_of(queue.engine)
    claims = [_helpers(queue, each, CLAIMS) for each in namespaces]
    # For each item read its own key, the key that exists if a job has the item's name, and in each
    # namespace its claim and the counters `attempts` and `returns`.
    prefixes = [_whole(queue), own + queue.keys.name, *claims]
    prefixes += [each + counter for each in claims for counter in _COUNTERS[:2]]
    items = [_item_of(queue, key) for key in keys]
    wanted = [prefix + item for item in items for prefix in prefixes]
    found = iter((yield from batches.read(outside_namespace(queue.engine), wanted, 0, None)))
    adoptions = []
    for key, item in zip(keys, items, strict=True):
        pair, named, *helpers = (next(found) for _ in prefixes)
        hiding = helpers[: len(claims)]
        counters = helpers[len(claims) :]
        pair = pair and pair._replace(key=key)
        if not (pair and _is_adoptable(queue, pair)):
            continue
        if _state(pair, [each for each in hiding if each]) != "waiting":
            continue
        removal = Draft().when(mod_revision(key) == pair.mod_revision).then(delete(key))
        removal.when(*_unchanged(queue, [each + item for each in prefixes[2:]], helpers))
        if any(helpers) or pair.version > 1:
            for prefix in _within(queue, namespaces, CLAIMS):
                removal.then(*(delete(prefix + each + item) for each in (b"", *_COUNTERS)))
        used = [_attempts(pair, *each) for each in zip(counters[::2], counters[1::2], strict=True)]
        record = Record(*max(used, default=(0, 0)), old_key=item)
        if not (job_id := _made_id(item)):
            job_id = _id_beginning(_priority(queue, item), item) + b"%015d" % pair.mod_revision
            record = record._replace(name=item, since=clocks.time_ns())
        adoptions.append(_Adoption(pair, job_id, record, removal, bool(named and record.name)))
    return adoptions


def _unchanged(queue: Queue, keys: list[bytes], found: list[KeyValue | None]) -> list[Condition]:
    """The conditions that these full keys are as they were read."""
    pairs = zip(keys, found, strict=True)
    conditions = [mod_revision(key) == (pair.mod_revision if pair else 0) for key, pair in pairs]
    for condition in conditions if prefix_of(queue.engine) else ():
        set_guard(condition, b"")  # the key is complete: do not prepend the namespace
    return conditions


def _has_no_claims(queue: Queue, namespaces: list[bytes]) -> list[Condition]:
    """The conditions that the queue has neither a claim nor a counter in these namespaces."""
    prefixes = [_helpers(queue, each, CLAIMS) for each in namespaces]
    conditions = _unchanged(queue, prefixes, [None] * len(prefixes))
    for condition in conditions:
        condition.range_end = prefix_end(condition.key)
    return conditions


def _attempts(
    pair: KeyValue, attempts: KeyValue | None, returns: KeyValue | None
) -> tuple[int, int]:
    """Convert an item's counters to the fields `attempts` and `unlimited` of `layout.Record`.

    `unlimited` counts the failures in `claim` blocks that had no limit of attempts.
    """
    # Counters from before the item's last put belong to an earlier job with the same key, unless
    # that put was a worker saving its progress. Such a put also wrote `returns` in the same Txn.
    is_confirmed = returns is not None and returns.mod_revision >= pair.mod_revision
    is_older = any(
        each and each.create_revision < pair.mod_revision for each in (attempts, returns)
    )
    if is_older and not is_confirmed:
        return 0, 0
    # The version of `returns` rose when the item was given back, and also with each failure in a
    # `claim` block without a limit of attempts. The key's value counts only those failures.
    unlimited = int(returns.value[:9]) if returns and returns.value.isdigit() else 0
    given_back = max(returns.version - unlimited, 0) if returns else 0
    return max((attempts.version if attempts else 0) - given_back, 0), unlimited


# Removing


def cancel(queue: Queue, key: bytes) -> Plan[bool]:
    """Delete an item or its dead letters; return whether it was waiting or delayed.

    Raises ValueError if the key exists but is not one that the queue would adopt.
    """
    if (namespaces := (yield from _namespaces(queue, writes=True))) is None:
        return False
    item = _item_of(queue, key)
    (found,) = yield from queue.read(get(key))
    if found and not _is_adoptable(queue, found[0]):
        raise ValueError(f"key: {foreign_note(queue, key)}")
    if not found and _made_id(item):
        # If an old release's `get` was interrupted, it put the item back as `KEY/at-...`.
        (found,) = yield from queue.read(get(key + b"/at-", prefix=True, limit=1))
    if not found:
        letters = yield from _dead_letters_of(queue, item)
        yield from _delete(queue, letters + [_error_key(queue, each) for each in letters])
        return False
    pair = found[0]
    item = _item_of(queue, pair.key)
    claims = [_helpers(queue, each, CLAIMS) + item for each in namespaces]
    hiding = yield from batches.read(outside_namespace(queue.engine), claims, 0, None)
    draft = Draft().when(mod_revision(pair.key) == pair.mod_revision).then(delete(pair.key))
    draft.when(*_unchanged(queue, claims, hiding))
    draft.then(*(delete(each + item) for each in _helper_prefixes(queue, namespaces)))
    if not (yield from queue.commit(draft)):
        return (yield from cancel(queue, key))
    return _state(pair, [each for each in hiding if each]) != "claimed"


def _helper_prefixes(queue: Queue, namespaces: list[bytes]) -> list[bytes]:
    """The prefixes of an item's claims, counters and delays that the client can delete."""
    claims = _within(queue, namespaces, CLAIMS)
    counters = [each + counter for each in claims for counter in _COUNTERS]
    return [*claims, *counters, *_within(queue, namespaces, DELAYS)]


def clear(queue: Queue) -> Plan[int]:
    """Delete all items and old dead letters with their helper keys; return their number."""
    if (namespaces := (yield from _namespaces(queue, writes=True))) is None:
        return 0
    keys = [each.pair.key for each in (yield from scan(queue, writes=True)).items]
    if queue.inbox:
        pairs = yield from batches.read(queue.engine, keys, 0, None)
        keys = [each.key for each in pairs if each and _is_adoptable(queue, each)]
    letters = yield from _dead_letter_keys(queue, 0)
    count = yield from _delete(queue, keys + letters)
    items = {_item_of(queue, key) for key in keys}
    helpers = [_error_key(queue, each) for each in letters]
    with contextlib.suppress(errors.PermissionDenied):
        for prefix in _helper_prefixes(queue, namespaces) if items else ():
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


# Dead letters


def _failed_prefixes(queue: Queue) -> Plan[list[bytes]]:
    return _within(queue, (yield from _namespaces(queue, writes=False)) or [], FAILED)


def _failed_item(queue: Queue, key: bytes) -> bytes | None:
    """The ITEM in an old dead letter's key; None if `key` is no such key of this queue."""
    namespace, is_failed, rest = key.partition(FAILED)
    item_key, _, revision = (namespace + rest).rpartition(b"/")
    is_own = is_failed and revision.isdigit() and is_old_key(queue, item_key)
    return _item_of(queue, item_key) if is_own and len(namespace) < len(queue.name) else None


def is_dead_letter(queue: Queue, key: bytes) -> bool:
    """Whether a key has the form of an old dead letter of this queue."""
    return _failed_item(queue, key) is not None


def _error_key(queue: Queue, key: bytes) -> bytes:
    end = len(FAILED) + len(queue.name)
    return key[:end] + _ERRORS + key[end + 1 :]


def _dead_letter_keys(queue: Queue, revision: int, beginning: bytes = b"") -> Plan[list[bytes]]:
    keys = []
    for prefix in (yield from _failed_prefixes(queue)):
        with contextlib.suppress(errors.PermissionDenied):
            found = yield from queue.scan(prefix + beginning, revision, keys_only=True)
            keys += [each.key for each in found if is_dead_letter(queue, each.key)]
    return keys


def _dead_letters_of(queue: Queue, item: bytes) -> Plan[list[bytes]]:
    keys = yield from _dead_letter_keys(queue, 0, item + b"/")
    return [each for each in keys if _failed_item(queue, each) == item]


def _with_errors(queue: Queue, pairs: list[KeyValue]) -> Plan[list[DeadLetter]]:
    letters = [DeadLetter(*each) for each in pairs]
    for letter in letters:
        item = _failed_item(queue, letter.key) or b""
        letter.name = None if _made_id(item) else re.sub(rb"/at-\d+/[^/]*\Z", b"", item)
    with contextlib.suppress(errors.PermissionDenied):
        keys = [_error_key(queue, each.key) for each in pairs]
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
    keys = yield from _dead_letters_of(queue, _item_of(queue, key))
    found = [each for each in (yield from batches.read(queue.engine, keys, 0, None)) if each]
    letters = yield from _with_errors(queue, found)
    return max(letters, key=lambda each: each.create_revision, default=None)


def revival(queue: Queue, pair: KeyValue) -> Plan[tuple[DeadLetter, int, Draft]]:
    """Return an old dead letter, its priority, and a Txn that deletes its error's key."""
    (letter,) = yield from _with_errors(queue, [pair])
    also = Draft().then(delete(_error_key(queue, pair.key))) if letter.error else Draft()
    return letter, _priority(queue, _failed_item(queue, pair.key) or b""), also
