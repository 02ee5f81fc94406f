"""Rebuilds a store's file from an archive: a snapshot, then the changes up to a chosen point."""

from bisect import bisect_left
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import google_crc32c

from pykvd.backup.replay import Entries, Replay, ReplayOfFormat1
from pykvd.common.system import sync_file
from pykvd.pb.rpc_pb2 import NOSPACE
from pykvd.server.offline.snapshot_file import opened
from pykvd.server.offline.snapshot_file import revision_of as store_revision
from pykvd.store.archive.changes import Changes, sampled_revision
from pykvd.store.archive.container import damaged
from pykvd.store.archive.history import Plan
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive, BadObjectError
from pykvd.store.mvcc.backend import DIGEST_KEY
from pykvd.store.mvcc.digest import Digest
from pykvd.store.mvcc.environment import Environment
from pykvd.store.mvcc.record import LEASED, MAIN_SHIFT, key_of, parse
from pykvd.store.mvcc.tables import (
    ALARM,
    ALARM_TABLE,
    LEASE,
    LEASE_ID,
    LEASE_TABLE,
    META_TABLE,
    QUOTA_USE_KEY,
    TIME_TABLE,
)

#: Records that are removed from a store in one transaction.
REMOVED_AT_ONCE = 10_000
#: The TTL, in seconds, for a lease that a key needs and that the archive does not have.
SHORT_TTL = 60
_END = (1 << 96) - 1

Progress = Callable[[int, int], object]
"""Called with the number of objects done, and of all objects."""


class Rebuilt(NamedTuple):
    """The newest change in a rebuilt store."""

    revision: int
    time_ns: int
    """When that revision was written, at most a second too early; 0 if it is unknown."""
    inexact: bool
    """Whether users, roles and leases may be those of a later moment."""


def rebuild(
    archive: Archive, plan: Plan, directory: Path, progress: Progress = lambda _done, _total: None
) -> Rebuilt:
    """Make the data file in `directory`.

    Raises BadObjectError, other ArchiveErrors, RestoreError, OSError.
    """
    total = 1 + len(plan.logs)
    file = directory / "data.mdb"
    with file.open("xb") as copy:
        for block in archive.read(plan.snapshot):
            copy.write(block)
        copy.flush()
        sync_file(copy.fileno())
    progress(1, total)
    with opened(directory, file.stat().st_size) as environment:
        builder = _Builder(environment, plan)
        for number, name in enumerate(plan.logs, 2):
            if not builder.apply(name, read_log(archive, name)):
                break
            progress(number, total)
        return builder.finish()


def read_log(archive: Archive, name: Name) -> Changes:
    """Read a log object. Raises BadObjectError, StoreError."""
    try:
        return Changes.decode(b"".join(archive.read(name)), name.history.format)
    except ValueError:
        raise BadObjectError(name, str(damaged(str(name)))) from None


class _Builder:
    """A store that is being rebuilt."""

    def __init__(self, environment: Environment, plan: Plan) -> None:
        self._environment = environment
        self._plan = plan
        self._at = store_revision(environment)
        meta = dict(environment.table(META_TABLE))
        self._digest = Digest.decode(meta[DIGEST_KEY]) if DIGEST_KEY in meta else Digest()
        kind = Replay if plan.snapshot.history.format > 1 else ReplayOfFormat1
        self._replay = kind(environment, plan)
        #: All leases in the archive, for keys that need one.
        self._leases = dict(environment.table(LEASE_TABLE))

    def apply(self, name: Name, changes: Changes) -> bool:
        """Apply a log up to the plan's end; returns whether to continue. Raises ArchiveError."""
        first = bisect_left(changes.ids, (self._at + 1) << MAIN_SHIFT)
        crc = self._digest.newest.crc
        for record in changes.records[first:]:
            crc = google_crc32c.extend(crc, record)
        if name.last >= self._at and crc != name.crc:
            raise BadObjectError(name, f"{name} does not continue the objects before it")
        revision, entries, is_last = self._replay.take(name, changes, self._at)
        end = bisect_left(changes.ids, (revision + 1) << MAIN_SHIFT)
        ids, records = changes.ids[first:end], changes.records[first:end]
        if ids:
            self._digest.extend(ids, records)
            entries[META_TABLE, DIGEST_KEY] = self._digest.encode()
        self._leases.update(
            (e.key, e.value) for e in changes.tables if e[1] == LEASE_TABLE and e.value
        )
        self._environment.write(list(zip(ids, records, strict=True)), [], entries)
        self._at = max(self._at, revision)
        return not is_last

    def finish(self) -> Rebuilt:
        """Remove what is newer than the plan's end, and what belongs to the old members."""
        plan, replay = self._plan, self._replay
        revision = plan.revision
        if plan.time_ns is not None and plan.time_ns < plan.snapshot.until and plan.keys_only:
            revision = replay.revision_at(plan.time_ns, self._at)
        if revision is not None and revision < self._at:
            self._cut(max(revision, plan.snapshot.first))
        leases = dict(self._environment.table(LEASE_TABLE))
        if replay.inexact:
            short = LEASE.pack(SHORT_TTL, 0)
            leases |= {key: self._leases.get(key, short) for key in self._attached() - set(leases)}
        entries: Entries = {
            (LEASE_TABLE, key): LEASE.pack(LEASE.unpack(value)[0], 0)
            for key, value in leases.items()
        }
        for key, _ in self._environment.table(ALARM_TABLE):
            if ALARM.unpack(key)[1] == NOSPACE:
                entries[ALARM_TABLE, key] = None
        # The quota usage is the snapshot's; without it the first start counts again.
        meta = self._environment.table(META_TABLE)
        entries |= {(META_TABLE, key): None for key, _ in meta if key.startswith(QUOTA_USE_KEY)}
        self._environment.write([], [], entries)
        time_ns = replay.timeline().time_of(self._at, replay.end_ns) or 0
        return Rebuilt(self._at, time_ns, replay.inexact)

    def _cut(self, revision: int) -> None:
        """Remove everything newer than `revision`."""
        environment, first = self._environment, (revision + 1) << MAIN_SHIFT
        while ids := [each for each, _ in islice(environment.scan(first, _END), REMOVED_AT_ONCE)]:
            environment.write([], ids, {})
        entries: Entries = {
            (TIME_TABLE, key): None
            for key, value in environment.table(TIME_TABLE)
            if sampled_revision(value) >= revision
        }
        # The checksum of the remaining records is unknown; the next change begins a new one.
        entries[META_TABLE, DIGEST_KEY] = None
        environment.write([], [], entries)
        self._at = revision

    def _attached(self) -> set[bytes]:
        """The leases of the live keys."""
        lease_of: dict[bytes, int] = {}
        for ids, records in self._environment.slices(1):
            for record_id, framed in zip(ids, records, strict=True):
                if record_id & LEASED:
                    pair = parse(framed)
                    lease_of[pair.key] = pair.lease
                elif lease_of:
                    lease_of.pop(key_of(framed), None)
        return {LEASE_ID.pack(each) for each in lease_of.values()}
