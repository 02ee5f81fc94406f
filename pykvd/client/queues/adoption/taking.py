"""Adopts old items: one Txn deletes an unclaimed item, and writes it as a running job.

An *item* is a job that a release up to 0.15.0 has stored, in the key `NAME/ITEM`; a *scan* lists
those keys. An item's *helper keys* are its claims, delays and counters of attempts. They may lie in
several namespaces (see `access`). A *marker* is the key that holds a job's state today (`layout`).

If a program has chosen the ITEM itself, the adopted job gets the ITEM as its *name*, as if it had
been added by `put(name=ITEM)`.
"""

from __future__ import annotations

import contextlib
import math
from bisect import bisect_right
from collections import deque
from itertools import accumulate
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.core.view import outside_namespace
from pykvd.client.queues import layout
from pykvd.client.queues.adoption import scanning
from pykvd.client.queues.adoption.access import PERMISSIONS_S, allowed_namespaces
from pykvd.client.queues.adoption.cache import AT_ONCE, known_of
from pykvd.client.queues.adoption.keys import (
    COUNTERS,
    foreign_note,
    full_prefix,
    generated_id,
    helper_prefix,
    id_beginning,
    is_adoptable,
    item_of,
    item_prefix,
    priority_of,
    relative_prefixes,
    unchanged,
)
from pykvd.client.queues.layout import Marker, Record
from pykvd.client.queues.producing import Producer
from pykvd.client.queues.queue import Queue, does_not_fit
from pykvd.client.runtime.log import jobs_logger
from pykvd.client.services import batches
from pykvd.client.txn import Draft, delete, get, mod_revision, nested, put, version
from pykvd.common import clocks
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.queue_keys import CLAIMS

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Condition, Operation
    from pykvd.client.values import KeyValue
    from pykvd.pb import rpc_pb2 as rpc

    Write = Callable[[rpc.TxnRequest], Plan[rpc.TxnResponse]]

SHORT_SCAN: Final = 200
"""A scan of at most this many keys is cheap, so the next one needs no pause; see `SCAN_REST`."""
SCAN_REST: Final = 20
"""After a scan of more than SHORT_SCAN keys, the next waits this many times its duration."""
BYTES_AT_ONCE: Final = 512 << 10
"""The most bytes of payloads that one Txn adopts, unless a single item has more."""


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
        self._known = known_of(queue)
        self._too_large: set[tuple[bytes, int]] = set()

    def reads(self, deadline: float | None) -> Plan[list[Operation]]:
        """Return a read that finds any key under `NAME/`; no read if the user may not adopt."""
        if (yield from allowed_namespaces(self._queue, writes=True, deadline=deadline)) is None:
            return []
        return [get(item_prefix(self._queue), prefix=True, limit=1, keys_only=True)]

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
            found = yield from scanning.scan(self._queue, writes=True)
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
            item = item_of(queue, self._known.waiting[0])
        except IndexError:
            return None
        return layout.priority_text(priority_of(queue, item) if queue.has_priorities else 0)

    def take(self, write: Write, run: bytes | None, count: int) -> Plan[list[tuple[Marker, bytes]]]:
        """Adopt up to `count` items of the most urgent priority; return markers and payloads.

        `run` is the prefix under which the worker keeps the markers of its running jobs.
        `Queue.get` passes None: the items are then deleted, and no jobs are written.
        """
        queue = self._queue
        known = self._known
        try:
            namespaces = (yield from allowed_namespaces(queue, writes=True)) or []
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
        """Put unadopted items back at the front of `Known.waiting`, to be tried next."""
        self._known.waiting.extendleft(each.pair.key for each in reversed(chosen))

    def _adopt(
        self, write: Write, run: bytes | None, chosen: list[_Adoption], unused: list[bytes]
    ) -> Plan[list[tuple[Marker, bytes]]]:
        """Adopt the chosen items.

        `unused` are the namespaces in which this client has seen no helper key, and so has not read
        those of the chosen items. The Txn requires that they have no claim or counter of the queue,
        lest it adopt an item that a worker of an old release is running.
        """
        queue = self._queue
        conditions = _has_no_claims(queue, unused)
        for each in chosen:
            if each.is_name_used:
                # An item that a program has named becomes a job with that name. Such a job exists
                # already, and a name has at most one job. So update that job with the item's value,
                # as `put(name=...)` would.
                producer = Producer(queue, priority_of(queue, each.record.name or b""), 0)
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
    claims = [helper_prefix(queue, each, CLAIMS) for each in namespaces]
    # For each item read its own key, the key that exists if a job has the item's name, and in each
    # namespace its claim and the counters `attempts` and `returns`.
    prefixes = [full_prefix(queue), own + queue.keys.name, *claims]
    prefixes += [each + counter for each in claims for counter in COUNTERS[:2]]
    items = [item_of(queue, key) for key in keys]
    wanted = [prefix + item for item in items for prefix in prefixes]
    found = iter((yield from batches.read(outside_namespace(queue.engine), wanted, 0, None)))
    adoptions = []
    for key, item in zip(keys, items, strict=True):
        pair, named, *helpers = (next(found) for _ in prefixes)
        hiding = helpers[: len(claims)]
        counters = helpers[len(claims) :]
        pair = pair and pair._replace(key=key)
        if not (pair and is_adoptable(queue, pair)):
            continue
        if scanning.state_of(pair, [each for each in hiding if each]) != "waiting":
            continue
        removal = Draft().when(mod_revision(key) == pair.mod_revision).then(delete(key))
        removal.when(*unchanged(queue, [each + item for each in prefixes[2:]], helpers))
        if any(helpers) or pair.version > 1:
            for prefix in relative_prefixes(queue, namespaces, CLAIMS):
                removal.then(*(delete(prefix + each + item) for each in (b"", *COUNTERS)))
        used = [_attempts(pair, *each) for each in zip(counters[::2], counters[1::2], strict=True)]
        record = Record(*max(used, default=(0, 0)), old_key=item)
        if not (job_id := generated_id(item)):
            job_id = id_beginning(priority_of(queue, item), item) + b"%015d" % pair.mod_revision
            record = record._replace(name=item, since=clocks.time_ns())
        adoptions.append(_Adoption(pair, job_id, record, removal, bool(named and record.name)))
    return adoptions


def _has_no_claims(queue: Queue, namespaces: list[bytes]) -> list[Condition]:
    """The conditions that the queue has neither a claim nor a counter in these namespaces."""
    prefixes = [helper_prefix(queue, each, CLAIMS) for each in namespaces]
    conditions = unchanged(queue, prefixes, [None] * len(prefixes))
    for condition in conditions:
        condition.range_end = prefix_end(condition.key)
    return conditions


def _attempts(
    pair: KeyValue, attempts: KeyValue | None, returns: KeyValue | None
) -> tuple[int, int]:
    """Convert an item's counters to the fields `attempts` and `unlimited` of `layout.Record`.

    `unlimited` counts the failures in `claim` blocks that had no limit of attempts.
    """
    # Counters that were created before the item's last write belong to an earlier job with the same
    # key, and are ignored. The exception is a write by which a worker saved its progress on this
    # job. It is recognized by the counter `returns`, which the worker wrote in the same Txn.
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
