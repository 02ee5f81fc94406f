"""The lessor: the leases, their keys and when they expire.

Pure: the time (seconds of a monotonic clock) is passed in. The leases and their keys are replicated
state, changed only by applied commands, and only the lessor writes their rows. Only the leader
knows when a lease expires: `promote` starts the clocks, `demote` stops them, and an expired lease
is removed by a revoke that goes through the log like any other.

Once the log has a lease's remaining time, its next renewal goes through the log too. So every
member knows for how long such a lease has gone without one, and a new leader deducts that.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from heapq import heapify, heappop, heappush, merge
from itertools import islice
from math import ceil, inf

from sortedcontainers import SortedList

from pykvd.common.histogram import Histogram, exponential
from pykvd.common.steps import STEP, in_order, portions
from pykvd.store.mvcc.tables import LEASE_ID, LEASE_TABLE, LeaseRow, Read, Save

#: etcd's bound on a TTL, in seconds.
MAX_TTL = 9_000_000_000
#: The queue of expiries is rebuilt when it has this many entries more than twice the number of
#: leases.
LEFTOVERS = 100
#: From this many keys on, a lease also keeps them in order.
SORTED_FROM = 4096
#: If this many seconds have passed since `Lessor.awake_at`, the process must have stalled.
STALL_S = 1.0
TTL_BOUNDS = exponential(1, 2, 24)


class Lease:
    """One lease. `ttl` and `remaining` are seconds; remaining 0 means the whole TTL.

    `remaining` is replicated and changed only through the log; `recording` counts the new values
    that this leader has proposed and not applied yet. `due` is when the lessor checks the lease
    next: at its expiry or before, or later to retry a revoke; infinite if no check is planned.
    `checked_by` belongs to code that checks the keys: it has checked all but those in `fresh`,
    which were attached since.
    """

    __slots__ = (
        "bound",
        "checked_by",
        "due",
        "expiry",
        "first",
        "fresh",
        "id",
        "keys",
        "last",
        "ordered",
        "recorded_at",
        "recording",
        "remaining",
        "ttl",
    )

    def __init__(self, lease_id: int, row: LeaseRow) -> None:
        self.id = lease_id
        self.ttl = row.ttl
        self.remaining = row.remaining
        #: Whether the lease ends when its last key is removed.
        self.bound = row.bound
        #: When this member learnt the lease's remaining TTL, measured in seconds during which the
        #: cluster had a leader.
        self.recorded_at = 0.0
        self.recording = 0
        self.expiry = inf
        self.due = inf
        self.keys: set[bytes] = set()
        #: The lease's keys in order, once there were SORTED_FROM of them: permissions are then
        #: checked by ranges.
        self.ordered: SortedList[bytes] | None = None
        self.first = self.last = b""
        self.fresh: set[bytes] = set()
        self.checked_by: object = None

    @property
    def recorded(self) -> bool:
        """Whether the Raft log records a remaining time for this lease, or soon will."""
        return bool(self.remaining or self.recording)

    def portions(self, step: int) -> Iterator[list[bytes]]:
        """Yield the lease's keys in order, in portions small enough for one step of work.

        The keys must not change meanwhile.
        """
        if self.ordered is None:
            yield from in_order(self.keys, step)
            return
        keys = iter(self.ordered)
        while some := list(islice(keys, step)):
            yield from portions(some, step)

    def copied_portions(self, step: int) -> Iterator[list[bytes]]:
        """Like `portions`, but of a copy of the present keys, so that the lease may change."""
        if self.ordered is None:
            return in_order(list(self.keys), step)
        return portions(list(self.ordered), step)


class Lessor:
    """Holds all leases of a member and, on the leader, decides when they expire."""

    def __init__(self, save: Save) -> None:
        self._save = save
        self.leases: dict[int, Lease] = {}
        #: Some leases are set to end when their last key is removed. These are the ids of those
        #: whose last key the write in progress has detached.
        self.emptied: list[int] = []
        self.primary = False
        #: Whether all lease clocks are stopped, even on the leader.
        self.frozen = False
        # The heap of lease expiries, as (due time, lease id). A renewal only changes Lease.expiry;
        # an entry that comes up too early is put back with the newer time. Entries that differ from
        # their lease's `due` are outdated.
        self._queue: list[tuple[float, int]] = []
        #: The leases whose countdowns `start_clocks` has yet to start after this member became
        #: leader. `_promoted` is the time that they run from.
        self._unstarted: list[Lease] = []
        self._promoted = 0.0
        #: For how many seconds the cluster has had a leader, up to the last change of leader.
        #: `_led_since` is when the present leader became known.
        self._led = 0.0
        self._led_since = inf
        #: The last time at which the member was reading lease renewals. After a stall, renewals
        #: count as of that time.
        self.awake_at = inf
        #: Called when a lease's clock starts or restarts; the daemon's `LeaseFile` assigns it.
        self.on_started: Callable[[Lease], None] | None = None
        #: Tells whether this leader is still applying earlier leaders' entries; `Node` assigns it.
        self.inherits: Callable[[], bool] = lambda: False
        self.granted = self.revoked = self.renewed = 0
        self.ttls = Histogram(TTL_BOUNDS)
        """The TTLs granted since the start, in seconds."""

    def load(self, table: Read, lease_of: Mapping[bytes, int], now: float) -> None:
        """Replace all leases with the stored ones, and attach the keys of `lease_of`."""
        self.leases.clear()
        self.emptied.clear()
        for key, value in table(LEASE_TABLE):
            self.add(LEASE_ID.unpack(key)[0], LeaseRow.decode(value), now)
        for name, lease_id in lease_of.items():
            if lease_id in self.leases:
                self.attach(lease_id, name)

    def grant(self, lease_id: int, ttl: int, now: float, *, bound: bool = False) -> Lease:
        """Add and store a new lease."""
        lease = self.add(lease_id, LeaseRow(ttl, 0, bound), now)
        self._save_row(lease)
        return lease

    def add(self, lease_id: int, row: LeaseRow, now: float) -> Lease:
        """Add a lease in memory; on the leader its clock starts at once."""
        lease = self.leases[lease_id] = Lease(lease_id, row)
        if lease.remaining:
            lease.recorded_at = self._time_with_leader(now)
        if self.primary:
            # If this leader is still applying an earlier leader's entries, that leader granted the
            # lease and may still accept renewals. So start the countdown only after the new
            # leader's grace period.
            self._start(lease, max(now, self._promoted) if self.inherits() else now)
        return lease

    def _save_row(self, lease: Lease) -> None:
        row = LeaseRow(lease.ttl, lease.remaining, lease.bound)
        self._save(LEASE_TABLE, LEASE_ID.pack(lease.id), row.encode())

    def reset(self, lease_id: int, ttl: int) -> None:
        """Give a lease a new TTL and let it start in full; used while lease expiry is frozen."""
        lease = self.leases[lease_id]
        lease.ttl = ttl
        lease.remaining = 0
        self._save_row(lease)

    def bind(self, lease_id: int) -> None:
        """Let a lease, if it exists, end with its last key; at once if it has none."""
        if lease := self.leases.get(lease_id):
            lease.bound = True
            self._save_row(lease)
            self.end_unused([lease_id])

    def _start(self, lease: Lease, now: float) -> None:
        passed = min(max(0.0, self._led - lease.recorded_at), lease.remaining)
        self._run_until(lease, now + (lease.remaining or lease.ttl) - passed)

    def leader_changed(self, now: float, *, known: bool) -> None:
        """Note a change of leader, to count only the time in which holders can renew leases."""
        self._led = self._time_with_leader(now)
        self._led_since = now if known else inf

    def _time_with_leader(self, now: float) -> float:
        return self._led + max(0.0, now - self._led_since)

    def time(self, now: float) -> float:
        """Return the time for expiring leases: `now`, or when a stall of this process began."""
        return now if now - self.awake_at < STALL_S else self.awake_at

    def _restart(self, lease: Lease, now: float) -> None:
        """Restart a lease's clock, without cutting short a new leader's grace period.

        The last leader may still accept a later renewal.
        """
        granted = lease.expiry if lease.expiry < inf else self._promoted + lease.ttl
        self._run_until(lease, max(granted, now + lease.ttl))

    def _run_until(self, lease: Lease, expiry: float) -> None:
        if self.frozen:
            return
        lease.expiry = expiry
        if lease.expiry < lease.due:
            self._enqueue(lease, lease.expiry)
        if self.on_started is not None:
            self.on_started(lease)

    def _enqueue(self, lease: Lease, due: float) -> None:
        lease.due = due
        heappush(self._queue, (due, lease.id))

    def revoke(self, lease_id: int) -> None:
        """Remove a lease. Raises KeyError if it does not exist."""
        self.revoked += 1
        del self.leases[lease_id]
        self._save(LEASE_TABLE, LEASE_ID.pack(lease_id), None)
        if len(self._queue) > 2 * len(self.leases) + LEFTOVERS:
            self._drop_leftovers()

    def end_unused(self, lease_ids: Iterable[int]) -> None:
        """Revoke each of the given leases that exists and has no key."""
        for lease_id in lease_ids:
            lease = self.leases.get(lease_id)
            if lease is not None and not lease.keys:
                self.revoke(lease_id)

    def _drop_leftovers(self) -> None:
        """Rebuild the heap of lease expiries without its outdated entries."""
        self._queue = [(each.due, each.id) for each in self.leases.values() if each.due < inf]
        heapify(self._queue)

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach a key to an existing lease."""
        lease = self.leases[lease_id]
        if not lease.keys:
            lease.first = lease.last = key
        elif key < lease.first:
            lease.first = key
        elif key > lease.last:
            lease.last = key
        if lease.ordered is not None and key not in lease.keys:
            lease.ordered.add(key)
        lease.keys.add(key)
        if lease.ordered is None and len(lease.keys) >= SORTED_FROM:
            lease.ordered = SortedList(lease.keys)
        if lease.checked_by is not None:
            lease.fresh.add(key)

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key from a lease, which may not exist any more."""
        lease = self.leases.get(lease_id)
        if lease:
            if lease.ordered is not None:
                lease.ordered.discard(key)
            lease.keys.discard(key)
            lease.fresh.discard(key)
            if lease.bound and not lease.keys:
                self.emptied.append(lease_id)

    def renew(self, lease_id: int, now: float) -> int:
        """As `extend`, and count a renewal if the lease is alive."""
        ttl = self.extend(lease_id, now)
        if ttl:
            self.renewed += 1
        return ttl

    def extend(self, lease_id: int, now: float) -> int:
        """Restart a lease's clock; returns its TTL, or 0 if it does not exist or has expired.

        The recorded remaining time stays, and the next leader would use that shorter time.
        """
        lease = self.leases.get(lease_id)
        if lease is None or (lease.expiry <= now and lease.expiry <= self.time(now)):
            return 0
        self._restart(lease, now)
        return lease.ttl

    def checkpoint(self, lease_id: int, remaining: int, now: float) -> None:
        """Apply a remaining TTL that the leader recorded; 0 restores the whole TTL.

        A 0 comes from a renewal, perhaps one that the last leader has accepted, so the clock
        restarts.
        """
        lease = self.leases.get(lease_id)
        if lease is None:
            return
        lease.remaining = remaining
        self._save_row(lease)
        if remaining:
            lease.recorded_at = self._time_with_leader(now)
            lease.recording = max(0, lease.recording - 1)
        elif self.primary:
            self._restart(lease, now)

    def promote(self, now: float, grace: float) -> None:
        """Start to expire leases, as the leader: every lease gets its time plus a grace period.

        If there are many leases, only some clocks start here; `start_clocks` starts the rest.
        """
        self.primary = True
        self._unstarted = list(self.leases.values())
        self._promoted = now + grace
        self.start_clocks()

    def start_clocks(self) -> bool:
        """Start the countdowns of a batch of leases on a new leader; return whether more remain.

        The countdowns run from when leadership began.
        """
        for lease in self._unstarted[-STEP:]:
            lease.recording = 0
            # Skip a lease that was revoked, or whose countdown a renewal has already started.
            if lease.expiry == inf and self.leases.get(lease.id) is lease:
                self._start(lease, self._promoted)
        del self._unstarted[-STEP:]
        return bool(self._unstarted)

    def resume(self, left: Mapping[int, float], now: float) -> None:
        """Start all lease countdowns on a new leader; those in `left` get that many seconds."""
        while self.start_clocks():
            pass
        self.awake_at = now
        for lease_id, seconds in left.items():
            self._run_until(self.leases[lease_id], now + seconds)

    def advance(self, seconds: float, now: float, spare: Container[int]) -> list[Lease]:
        """Take `seconds` off all running leases but those in `spare`; return the expired ones.

        A new leader's grace period is dropped, so that a lease's TTL always suffices to end it.
        """
        while self.start_clocks():
            pass
        self.awake_at = now
        aged = [each for each in self.leases.values() if each.expiry < inf and each.id not in spare]
        for lease in aged:
            left = min(lease.expiry - now, lease.remaining or lease.ttl)
            self._run_until(lease, now + (left - seconds))
        return [lease for lease in aged if lease.expiry <= now]

    def demote(self) -> None:
        """Stop expiring leases."""
        self.primary = False
        self._stop_clocks()

    def freeze(self) -> None:
        """Stop the clocks of all leases until `thaw`, whichever member leads."""
        self.frozen = True
        self._stop_clocks()

    def thaw(self, now: float) -> None:
        """End a freeze of lease expiry; on the leader, every lease's countdown starts anew."""
        self.frozen = False
        if self.primary:
            self.promote(now, 0.0)

    def _stop_clocks(self) -> None:
        self._queue = []
        self._unstarted = []
        for lease in self.leases.values():
            lease.expiry = lease.due = inf

    def expired(self, now: float, limit: int) -> list[int]:
        """Return up to `limit` expired leases, in order of expiry; each is reported once.

        It also examines at most STEP renewed leases; `has_due` tells whether others
        wait. A lease whose revoke fails is put back with `retry`.
        """
        found: list[int] = []
        for _ in range(limit + STEP):
            if len(found) == limit or not self.has_due(now):
                break
            due, lease_id = heappop(self._queue)
            lease = self.leases.get(lease_id)
            if lease is None or lease.due != due:
                continue
            if lease.expiry > due:
                self._enqueue(lease, lease.expiry)
            else:
                lease.due = inf
                found.append(lease_id)
        return found

    def has_due(self, now: float) -> bool:
        """Whether `expired` has leases to examine."""
        return bool(self._queue) and self._queue[0][0] <= now

    def retry(self, lease_id: int, at: float) -> None:
        """Report an expired lease again at `at`, unless it is gone by then."""
        lease = self.leases.get(lease_id)
        if self.primary and lease and lease.due == inf:
            self._enqueue(lease, at)

    def remaining(self, lease_id: int, now: float) -> int:
        """Return a lease's whole seconds left; negative if it is expired but not revoked yet."""
        lease = self.leases[lease_id]
        if lease.expiry == inf:
            return lease.remaining or lease.ttl
        return int((lease.expiry - self.time(now)) // 1)

    def by_expiry(self, step: int) -> Iterator[list[int]]:
        """Yield the ids of all leases in the order of expiry, in bounded steps.

        Each step handles `step` leases; the steps that sort yield nothing yet.
        """
        return _by_expiry(list(self.leases.values()), step)

    def to_checkpoint(
        self, now: float, at_least: float, among: Iterable[Lease] | None = None
    ) -> list[tuple[int, int]]:
        """Return `(id, remaining)` of the leases (all, or `among`) with over `at_least` s left.

        The grace period of a promotion is left out, or it would accumulate from leader to leader.
        """
        return [
            (lease.id, min(lease.ttl, ceil(lease.expiry - now)))
            for lease in (self.leases.values() if among is None else among)
            if at_least < lease.expiry - now < inf
        ]


def _by_expiry(leases: list[Lease], step: int) -> Iterator[list[int]]:
    runs = []
    for start in range(0, len(leases), step):
        some = enumerate(leases[start : start + step], start)
        runs.append(sorted((lease.expiry, position) for position, lease in some))
        yield []
    order = merge(*runs)
    while ids := [leases[position].id for _, position in islice(order, step)]:
        yield ids
