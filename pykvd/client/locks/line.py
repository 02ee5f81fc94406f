"""The contenders of a lock or an election, who wait in the order in which their keys were made.

Keys without a lease are data: every client and service creates a contender's key with one. But
a plain put takes a key off its lease, and its owner goes on holding. So a rewritten key still
counts while the lease in its name lives.

The first `n` contenders of a semaphore hold it. Each has its `n` in its key, and holds only once
all earlier ones agree. So holders never disagree, whichever contenders come and go. A semaphore
counts only contenders for its own name. A lock waits behind any key with a lease, as etcd's does.
"""

from __future__ import annotations

import contextlib
import re
from functools import partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

from pykvd.client import errors
from pykvd.client.core.misuse import quoted, warn_once
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs.requests import watch_request
from pykvd.client.recipes.waiting import blocks, only, read, through_outages
from pykvd.client.runtime.log import logger
from pykvd.client.services import leases
from pykvd.client.services.cancellation import bounded
from pykvd.client.values import RangeResult
from pykvd.common.etcd.holders import is_named_after
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue

#: Seconds after which a waiter reports the key that blocks it.
LONG_WAIT_S = 10.0
#: Seconds between polls while the key ahead of a waiter has been detached from its lease: the end
#: of that lease then causes no watch event.
POLL_S = 1.0
#: How many keys are read at once when keys that belong to no contender have to be skipped.
PAGE = 256
#: Matches the end of a semaphore holder's key: the number of holders allowed, a random token if the
#: program has supplied the lease, and the lease id.
_PLACE = re.compile(rb"/of-(\d{1,19})/([0-9a-f]{16}/)?-?[0-9a-f]{1,16}")


def is_contender(name: bytes, pair: KeyValue) -> bool:
    """Whether a lock or an election of exactly this name has made the key."""
    is_direct = pair.key.rpartition(b"/")[0] == name
    return is_direct and is_named_after(pair.key, pair.lease or _former_lease(pair))


def _is_own(name: bytes, pair: KeyValue) -> bool:
    """Whether a lock, an election or a semaphore of exactly this name has made the key."""
    return is_contender(name, pair) or _PLACE.fullmatch(pair.key, len(name)) is not None


def stranger_warning(name: bytes, key: bytes) -> str:
    """Return the warning that an unrelated leased key below a lock's name counts as its holder."""
    return (
        f"the key {quoted(key)} has a lease and so counts as a holder of {quoted(name)}, although "
        "it is no contender for that name; give a lock or an election a name with nothing else "
        "below it, such as 'locks/printer'"
    )


def find(
    engine: Engine,
    name: bytes,
    deadline: float | None = None,
    *,
    before: int = 0,
    most: int = 1,
    only_own: bool = False,
) -> Plan[RangeResult]:
    """Read a lock's `most` oldest contender keys, or the newest ones created `before` a revision.

    A lock waits behind any leased key under `<name>/`. `only_own` skips those that no lock,
    election or semaphore called `name` has made. Here the result's `more` means that several reads
    were needed, so its keys may not all have existed at the same time.
    """
    request = rpc.RangeRequest(
        key=name + b"/",
        range_end=name + b"0",  # "0" is the byte after "/"
        sort_target=rpc.RangeRequest.CREATE,
        sort_order=rpc.RangeRequest.DESCEND if before else rpc.RangeRequest.ASCEND,
        max_create_revision=max(before - 1, 0),
        limit=most,
    )
    found: dict[bytes, KeyValue] = {}
    revision = 0
    while True:
        page = yield from read(engine, request, deadline)
        # Report the revision of the first page that contains a contender's key. Later pages are
        # read at newer revisions, so only a watch from this one sees the deletion of every key
        # found.
        if not found:
            revision = page.revision
        for pair in page.kvs:
            if only_own and not _is_own(name, pair):
                continue
            counts = bool(pair.lease)
            if not counts and (lease := _former_lease(pair)):
                asked = leases.time_to_live(engine, lease, bounded(engine, deadline), keys=False)
                counts = (yield from asked).ttl >= 0
            if counts:
                found[pair.key] = pair
            if len(found) == most:
                break
        if len(found) == most or len(page.kvs) < request.limit:
            return RangeResult(revision, [*found.values()], len(found), more=request.limit > most)
        # Pages are cut by create revision, which the keys of one transaction share. So the next
        # page starts at the last revision again, and grows if it would not get past it.
        last = page.kvs[-1].create_revision
        if last == page.kvs[0].create_revision or request.limit < most + PAGE:
            request.limit += PAGE
        if before:
            request.max_create_revision = last
        else:
            request.min_create_revision = last


def _former_lease(pair: KeyValue) -> int:
    """Return the lease id in the name of a key that was rewritten without its lease; else 0."""
    digits = pair.key.rpartition(b"/")[2]
    if pair.version == 1 or not re.fullmatch(rb"-?[0-9a-f]{1,16}", digits):
        return 0
    # Some clients print a negative lease id as an unsigned number, so convert it to signed.
    return (int(digits, 16) + 2**63) % 2**64 - 2**63


class Entry(Protocol):
    """The key of a contender that waits for a lock, semaphore or election."""

    revision: int
    """The revision that created the key."""

    def is_same(self, pair: KeyValue) -> bool:
        """Whether `pair` is this contender's key, and not one created again after its deletion."""

    def check(self, deadline: float | None) -> Plan[None]:
        """Raise SessionExpired if the key no longer exists."""


class LineReports(NamedTuple):
    """The functions that get a waiting contender's messages for the user."""

    long_wait: Callable[[str], None]
    """Reports that the contender has waited for `LONG_WAIT_S`."""
    stranger: Callable[[str], None]
    """Reports a holder that is no contender."""


def _log_long_wait(text: str, *, warns: bool) -> None:
    log = logger().warning if warns else logger().info
    log("%s", text)


class Line:
    """Lets one contender wait until the contenders ahead of it have left.

    A long wait is logged: as a warning with `warns`, else as info.
    """

    def __init__(
        self, engine: Engine, name: bytes, *, warns: bool, places: int | None = None
    ) -> None:
        """Prepare the wait; `places` is the number of holders if this is a semaphore."""
        self._engine = engine
        self._name = name
        self.is_semaphore = places is not None
        self._find = partial(find, engine, name, only_own=self.is_semaphore)
        self.n = n = places or 1
        self.prefix = name + (b"/" if n == 1 else b"/of-%d/" % n)
        """The prefix of this contender's key."""
        self.reports = LineReports(
            long_wait=partial(_log_long_wait, warns=warns),
            stranger=partial(warn_once, engine, "stranger", name),
        )
        """`pykvctl` replaces these, to print the messages instead."""
        self._ahead = b""
        self._log_at: float | None = engine.clock() + LONG_WAIT_S

    @property
    def has_waited(self) -> bool:
        """Whether this contender has had to wait behind another one."""
        return bool(self._ahead)

    def wait(self, entry: Entry, deadline: float | None) -> Plan[None]:
        """Wait until fewer than `n` of the contenders created before `entry` are left.

        Each contender watches only the `n` just ahead of it, so that a release wakes only `n`
        waiters. Raises TimeoutError, the errors of `ahead`, or StoreRolledBack if the store has
        returned to an earlier state, so that the caller must create its key again.
        """
        find_ahead = partial(self.ahead, entry, deadline)
        while (
            found := (yield from through_outages(self._engine, find_ahead, deadline))
        ) is not None:
            poll_at = None if all(kv.lease for kv in found) else self._engine.clock() + POLL_S
            yield from self.behind({kv.key for kv in found}, found.revision, deadline, poll_at)

    def ahead(self, entry: Entry, deadline: float | None) -> Plan[RangeResult | None]:
        """Return the contenders that `entry` must wait for; None if it holds the lock.

        Raises:
            SessionExpired: none is ahead, but the contender's own key is gone.
            SemaphoreMismatch: the holders have another `n`.

        """
        # The contender's own key comes with the same read, which saves a call at each hand-over.
        seen = yield from self._find(deadline, before=entry.revision + 1, most=self.n + 1)
        earlier = [kv for kv in seen if kv.create_revision < entry.revision][: self.n]
        found = RangeResult(seen.revision, earlier, len(earlier), more=False)
        if all(self._n_of(kv) == self.n for kv in found):
            if len(earlier) < self.n:
                if seen.more or not any(map(entry.is_same, seen)):
                    yield from entry.check(deadline)
                return None
            self.check_blocker(found[0])
        # The contenders' keys name different sizes `n` for the semaphore. The oldest contender's
        # size is the valid one, so raise if ours differs from it. Others with a wrong size do the
        # same, and so will leave.
        elif oldest := only((yield from self._find(deadline))):
            self.check_blocker(oldest)
        return found

    def check_blocker(self, pair: KeyValue) -> None:
        """Raise SemaphoreMismatch if a contender's key names another `n` than the caller's."""
        if (other := self._n_of(pair)) != self.n:
            why = f"n is {self.n} for this caller, but {other} for a holder"
            raise errors.SemaphoreMismatch(f"{why}: {blocks(pair.key)}")

    def _n_of(self, pair: KeyValue) -> int:
        match = _PLACE.fullmatch(pair.key, len(self._name))
        return int(match[1]) if match else 1

    def behind(
        self, keys: set[bytes], seen: int, deadline: float | None, poll_at: float | None = None
    ) -> Plan[None]:
        """Wait until one of `keys` is deleted or loses its lease after revision `seen`.

        Also returns at the time `poll_at`, so that the caller can poll.
        """
        self._ahead = min(keys)
        end = max(keys) + b"\0" if len(keys) > 1 else None
        request = watch_request(self._ahead, end, start_revision=seen + 1)
        watcher = Watcher(self._engine, request, None)
        with contextlib.closing(watcher):
            while True:
                times = deadline, poll_at, self._log_at
                until = min([each for each in times if each is not None], default=None)
                try:
                    events = yield from watcher.fill(until)
                    if any(event.kv.key in keys and not event.kv.lease for event in events):
                        # The key was deleted, or taken off its lease, so it blocks no longer.
                        return
                # Fail after a rollback of the store: revisions no longer tell which contender was
                # first.
                except errors.StoreRolledBack:
                    raise
                except errors.Compacted:
                    return
                except errors.EtcdError:
                    raise
                except TimeoutError:
                    if until == deadline:
                        raise
                    if until == poll_at:
                        return
                    yield from self._report_long_wait()

    def blocker(self) -> Plan[str]:
        """Return text for a timeout message that names the key of the lock's holder.

        If servers are slow, it names the key that was waited for.
        """
        holder = yield from self._holder()
        return blocks(holder.key if holder else self._ahead)

    def _holder(self) -> Plan[KeyValue | None]:
        """Return the holder's key-value pair, or None if no server responds at once."""
        with contextlib.suppress(errors.EtcdError):
            return only((yield from self._find(self._engine.clock())))
        return None

    def _report_long_wait(self) -> Plan[None]:
        self._log_at = None
        holder = yield from self._holder()
        blocker = blocks(holder.key if holder else self._ahead)
        self.reports.long_wait(f"still waiting for {quoted(self._name)}: {blocker}")
        if holder and not _is_own(self._name, holder):
            self.reports.stranger(stranger_warning(self._name, holder.key))
