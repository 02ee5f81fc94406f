r"""Reads the *old jobs* of a queue: those under `NAME/`, which `conversion` moves to `NAME#/`.

Releases up to 0.15.0 stored them there, and programs still do so for a queue with `inbox`. Those
releases kept these *helper keys* for the job `NAME/ITEM`, whose value is the payload:

| key                                     | holds                                                |
| --------------------------------------- | ---------------------------------------------------- |
| `__claims/NAME/ITEM`, with a lease      | a worker has the job, or it is delayed               |
| `__delays/NAME/ITEM`, with a lease      | the job was put with a delay                         |
| `__claims/NAME/attempts/ITEM`           | the number of attempts, as this key's version        |
| `__claims/NAME/returns/ITEM`            | how many of those do not count, as its version       |
| `__claims/NAME/repeats/ITEM`            | a count that is no longer used                       |
| `__failed/NAME/ITEM/REVISION`           | the payload of a dead letter                         |
| `__failed/NAME\0errors/ITEM/REVISION`   | JSON about that dead letter's error                  |

A client put its namespace in front of these keys too. So a claim in the queue `app/mail` may begin
with `__claims/app/mail/` or with `app/__claims/mail/`. This module therefore works outside of the
client's namespace, and searches each place that the user may access.
"""

from __future__ import annotations

import hashlib
import math
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.core.view import outside_namespace
from pykvd.client.queues import layout
from pykvd.client.queues.queue import PAGE, Queue
from pykvd.client.services import batches, calls, paging
from pykvd.client.services.cancellation import bounded
from pykvd.client.services.recipe_keys import OLD_ERRORS, old_job_of, queue_place
from pykvd.client.txn import Draft, delete, get, mod_revision
from pykvd.common.etcd.holders import is_no_item
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED, FOLDER, nested_folder

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Operation
    from pykvd.client.values import KeyValue

NAMESPACES_MAX: Final = 9
"""The most namespaces, besides the client's, that are searched for helper keys; shortest first."""
PERMISSIONS_S: Final = 60.0
"""Seconds until the user's permissions are looked up again."""
_COUNTERS: Final = b"attempts/", b"returns/", b"repeats/"


class OldJob(NamedTuple):
    """An old job or dead letter, with what its helper keys say."""

    pair: KeyValue
    item: bytes
    state: Literal["waiting", "delayed", "claimed", "failed"]
    removal: Draft
    """The Txn that deletes the job with its helper keys, unless it was changed or claimed."""
    record: layout.Record = layout.NEW
    delay: int = 0
    """The ID of the lease whose end is the end of the job's delay."""
    error: bytes = b""
    """The JSON about a dead letter's error."""


class Listing(NamedTuple):
    """The keys of a queue's old jobs and dead letters, each in their order."""

    jobs: list[bytes]
    letters: list[bytes]
    foreign: bytes | None
    """The first key under `NAME/` that is no job, although a user may have meant it as one."""
    size: int
    """The number of keys that were read."""


@dataclass
class _Access:
    """The prefixes of a queue's old keys that a user may access, as far as a client knows."""

    prefixes: list[bytes] = field(default_factory=list)
    until: float = -math.inf


@lru_cache(maxsize=1024)
def _access(*_client_and_queue: object) -> _Access:
    return _Access()


class OldJobs:
    """Finds a queue's old jobs. All keys that it takes and returns include the namespace."""

    def __init__(self, queue: Queue, *, writes: bool = False) -> None:
        self._namespace = prefix_of(queue.engine)
        self._engine = outside_namespace(queue.engine)
        self.prefix = self._namespace + queue.name + b"/"
        self.queue = Queue(
            self._engine,
            self.prefix[:-1] if queue.has_priorities else self.prefix,
            has_priorities=queue.has_priorities,
            inbox=queue.inbox,
        )
        """The same queue, seen from outside of the namespace."""
        self._writes = writes
        self._access = _access(self._engine.writers, self._namespace, self.prefix, writes)

    def probes(self, deadline: float | None = None) -> Plan[list[Operation]]:
        """Return reads, for a Txn in the client's namespace, that count keys which may be old."""
        if self._engine.clock() >= self._access.until:
            timeout = bounded(self._engine, deadline)
            asking = _granted(self._engine, self._prefixes(), timeout, writes=self._writes)
            self._allow((yield from asking))
        wanted = self._access.prefixes[:1] + self._helpers(FAILED)
        inside = (each for each in wanted if each.startswith(self._namespace))
        return [get(each[len(self._namespace) :], prefix=True, count_only=True) for each in inside]

    def note_denial(self) -> Plan[None]:
        """After PermissionDenied, as for a user whose roles are unknown, try each prefix."""
        readable = []
        for prefix in self._access.prefixes:
            with suppress(errors.PermissionDenied):
                yield from self.queue.read(get(prefix, prefix=True, count_only=True))
                readable.append(prefix)
        # If the user may read all of them, a write was denied, and so nothing can be converted.
        self._allow([] if readable == self._access.prefixes else readable)

    def _allow(self, prefixes: list[bytes]) -> None:
        self._access.prefixes = prefixes if self.prefix in prefixes else []
        self._access.until = self._engine.clock() + PERMISSIONS_S

    def _prefixes(self) -> list[bytes]:
        """`NAME/`, and the helper keys' prefixes in each namespace that ends between two words."""
        whole = self.prefix
        ends = [at for at in range(len(whole) - 1) if not whole[at - 1 : at + 1].isalnum()]
        places = dict.fromkeys([len(self._namespace), *ends[:NAMESPACES_MAX]])
        kinds = CLAIMS, DELAYS, FAILED
        helpers = [whole[:at] + kind + whole[at:] for at in places for kind in kinds]
        return [whole, *helpers, *(each[:-1] + OLD_ERRORS for each in helpers if FAILED in each)]

    def _helpers(self, kind: bytes) -> list[bytes]:
        return [
            each for each in self._access.prefixes[1:] if kind in each and OLD_ERRORS not in each
        ]

    def item_of(self, key: bytes) -> bytes | None:
        """The ITEM of a job's or dead letter's key; None for a key of another queue."""
        if not key.startswith(self.prefix):
            key, _, revision = key.replace(FAILED, b"", 1).rpartition(b"/")
            if not (key.startswith(self.prefix) and revision.isdigit()):
                return None
        item = key[len(self.prefix) :]
        return None if FOLDER in item or OLD_ERRORS in item or nested_folder(item) else item or None

    def whole(self, key: bytes) -> bytes:
        """Add the namespace to a key that a caller gave; ValueError if it can be no old job's."""
        whole = self._namespace + key
        if not (whole.startswith(self.prefix) and self.item_of(whole)):
            raise ValueError(f"key: {quoted(key)} is not a job of this queue")
        return whole

    def is_job(self, pair: KeyValue) -> bool:
        """Whether the queue takes this key under `NAME/` as a job."""
        if not (item := self.item_of(pair.key)):
            return False
        is_recipes = is_no_item(pair.key, pair.lease, pair.value)
        return bool(generated_id(item)) or (self.queue.inbox and not is_recipes)

    def listing(self, beginning: bytes = b"", revision: int = 0) -> Plan[Listing]:
        """List the jobs and dead letters whose ITEM starts with `beginning`."""
        yield from self.probes()
        try:
            return (yield from self._list(beginning, revision))
        except errors.PermissionDenied:
            yield from self.note_denial()
            return (yield from self._list(beginning, revision))

    def _list(self, beginning: bytes, revision: int) -> Plan[Listing]:
        jobs: list[KeyValue] = []
        foreign = None
        size = 0
        read = get(self.prefix + beginning, prefix=True, revision=revision, keys_only=True)
        request = read.request_range
        request.limit = paging.FIRST_PAGE
        while self._access.prefixes and request.key < request.range_end:
            (page,) = yield from self.queue.read(read)
            size += len(page)
            for pair in page:
                # A key that ends in `/ready` is a double barrier's if its value is empty. The page
                # has no values, so `read` checks that.
                if self.is_job(pair._replace(value=b"unread")):
                    jobs.append(pair)
                elif not (foreign or _is_others(pair, pair.key[len(self.prefix) :])):
                    foreign = pair.key[len(self._namespace) :]
            if not (page.more and page.kvs):
                break
            paging.advance_page(request, page.kvs, PAGE)
            if place := queue_place(page[-1].key[len(self.prefix) :]):  # skip a nested queue
                request.key = prefix_end(self.prefix + place.queue + FOLDER)
            if (
                foreign and not self.queue.inbox
            ):  # skip a program's data; an ITEM begins with a digit
                request.key = max(request.key, self.prefix + b"0")
                request.range_end = min(request.range_end, self.prefix + b":")
        letters: list[KeyValue] = []
        for prefix in self._helpers(FAILED):
            letters += yield from self.queue.scan(prefix + beginning, revision, keys_only=True)
        if self.queue.inbox and not self.queue.has_priorities:
            jobs.sort(key=lambda each: each.mod_revision)
        own = [each.key for each in letters if self.item_of(each.key)]
        return Listing([each.key for each in jobs], own, foreign, size + len(letters))

    def find(self, key: bytes) -> Plan[list[OldJob]]:
        """Read the job for which `put` has returned `key`, and that job's dead letters."""
        item = self.item_of(key) or b""
        listing = yield from self.listing(item)
        # If a `get` of 0.15.0 could not deliver a job, it put the job back as `ITEM/at-...`.
        keys = [
            each
            for each in listing.jobs + listing.letters
            if (found := self.item_of(each) or b"") == item or found.startswith(item + b"/at-")
        ]
        return (yield from self.read(keys))

    def read(self, keys: list[bytes]) -> Plan[list[OldJob]]:
        """Read the jobs and dead letters with these keys, leaving out those that are gone."""
        if not keys:
            return []
        places = self._helpers(CLAIMS) + self._helpers(DELAYS)
        counts = [get(each, prefix=True, count_only=True) for each in places]
        counted = (yield from self.queue.read(*counts)) if counts else []
        used = [place for place, found in zip(places, counted, strict=True) if found.count]
        used += [place + each for place in used if CLAIMS in place for each in _COUNTERS]
        helpers = {key: self._helper_keys(key, used) for key in keys}
        wanted = [*keys, *(each for some in helpers.values() for each in some)]
        pairs = yield from batches.read(self._engine, wanted, 0, None)
        found = {each.key: each for each in pairs if each}
        jobs = []
        for pair in filter(None, map(found.get, keys)):
            removal = Draft().when(mod_revision(pair.key) == pair.mod_revision)
            existing = [found[each] for each in helpers[pair.key] if each in found]
            removal.then(*(delete(each.key) for each in (pair, *existing)))
            item = self.item_of(pair.key) or b""
            if not pair.key.startswith(self.prefix):
                error = existing[0].value if existing else b""
                jobs.append(OldJob(pair, item, "failed", removal, error=error))
            elif self.is_job(pair):
                jobs.append(self._job(OldJob(pair, item, "waiting", removal), found))
        return jobs

    def _helper_keys(self, key: bytes, prefixes: list[bytes]) -> list[bytes]:
        if key.startswith(self.prefix):
            return [each + key[len(self.prefix) :] for each in prefixes]
        end = len(FAILED) + len(self.prefix)
        error = key[: end - 1] + OLD_ERRORS
        return [error + key[end:]] if error in self._access.prefixes else []

    def _job(self, job: OldJob, found: dict[bytes, KeyValue]) -> OldJob:
        """Add to a job what its claims, delays and counters say."""
        pair = job.pair
        used = [(0, 0)]
        for place in self._helpers(CLAIMS):
            claim = found.get(key := place + job.item)
            job.removal.when(mod_revision(key) == (claim.mod_revision if claim else 0))
            attempts, returns = (found.get(place + each + job.item) for each in _COUNTERS[:2])
            used.append(_attempts(pair, attempts, returns))
        job = job._replace(record=layout.Record(*max(used), old_key=job.item))
        for place in self._helpers(CLAIMS) + self._helpers(DELAYS):
            # A helper key that is older than its job was left by a deleted job with the same key.
            hiding = found.get(place + job.item)
            if hiding and hiding.lease and hiding.create_revision >= pair.create_revision:
                if hiding.create_revision == pair.create_revision or hiding.value == b"delayed":
                    return job._replace(state="delayed", delay=hiding.lease)
                return job._replace(state="claimed")
        return job

    def id_of(self, key: bytes) -> Plan[bytes | None]:
        """The ID of the latest job that the old job `key` has become; None if none is known."""
        keys = self.queue.keys
        item = self.item_of(key) or b""
        if job_id := generated_id(item):
            return job_id
        (named,) = yield from self.queue.read(get(keys.name + item))
        if named:
            return named[0].value
        ended: list[KeyValue] = []
        for folder in (keys.result, keys.failed):
            ended += yield from self.queue.scan(folder, keys_only=True)
        own = [each for each in ended if digest(item) in each.key]
        last = max(own, key=lambda each: each.mod_revision, default=None)
        return last and last.key.split(FOLDER)[-1].partition(b"/")[2]


def generated_id(item: bytes) -> bytes | None:
    """The job ID for an ITEM that an old `put` has generated; None if a program chose the ITEM."""
    found = old_job_of(b"/" + item)
    return found.id if found and not found.queue else None


def digest(item: bytes) -> bytes:
    """The 15 digits by which the ID of a job shows that it was the key `NAME/ITEM`."""
    return b"%015d" % (int.from_bytes(hashlib.sha256(item).digest()) % 10**15)


def foreign_note(queue: Queue, key: bytes) -> str:
    """Return the warning that the queue ignores this key under `NAME/`."""
    if FOLDER in key[len(queue.name) :]:
        return f"the queue {quoted(queue.name)} leaves {quoted(key)} alone, as it contains '#/'"
    return (
        f"the queue {quoted(queue.name)} leaves {quoted(key)} alone, and any other key under "
        f"{quoted(queue.name + b'/')} that it has not made; if those keys are jobs, have the "
        "workers open the queue with inbox=True"
    )


def _is_others(pair: KeyValue, item: bytes) -> bool:
    """Whether a key under `NAME/` belongs to another queue, or to a lock or a similar recipe."""
    is_queues = queue_place(item) or OLD_ERRORS in item or nested_folder(item)
    return bool(is_queues) or is_no_item(pair.key, pair.lease, b"")


def _attempts(
    pair: KeyValue, attempts: KeyValue | None, returns: KeyValue | None
) -> tuple[int, int]:
    """Convert a job's counters to the fields `attempts` and `unlimited` of `layout.Record`."""
    # Counters that were created before the job's last write belong to an earlier job with the same
    # key, and are ignored. The exception is a write by which a worker saved its progress on this
    # job. It is recognized by the counter `returns`, which the worker wrote in the same Txn.
    is_confirmed = returns is not None and returns.mod_revision >= pair.mod_revision
    is_older = any(
        each and each.create_revision < pair.mod_revision for each in (attempts, returns)
    )
    if is_older and not is_confirmed:
        return 0, 0
    # The version of `returns` rose when the job was given back, and also with each failure in a
    # `claim` block without a limit of attempts. The key's value counts only those failures.
    unlimited = int(returns.value[:9]) if returns and returns.value.isdigit() else 0
    given_back = max(returns.version - unlimited, 0) if returns else 0
    return max((attempts.version if attempts else 0) - given_back, 0), unlimited


def _granted(
    engine: Engine, prefixes: list[bytes], timeout: float | None, *, writes: bool
) -> Plan[list[bytes]]:
    """Leave out the prefixes that the user's roles certainly forbid.

    The roles are read because trying a forbidden key would leave a denial in the server's log.
    """
    user = engine.user()
    grants = []
    try:
        if not (user and (yield from calls.auth_status(engine, timeout)).enabled):
            return prefixes
        for role in (yield from calls.user_roles(engine, user, timeout)):
            if role == "root":
                return prefixes
            grants += yield from calls.permissions(engine, role, timeout)
    except errors.Unavailable:
        raise
    except errors.EtcdError:  # such as Unimplemented
        return prefixes

    def is_allowed(key: bytes) -> bool:
        kinds = {
            kind for kind, first, end in grants if first <= key and (key < end or end == FROM_KEY)
        }
        return "readwrite" in kinds or ("read" in kinds and ("write" in kinds or not writes))

    return [*filter(is_allowed, prefixes)]
