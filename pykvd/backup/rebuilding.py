"""Rebuilds a store's file from an archive: a snapshot, then the changes up to a chosen point."""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import google_crc32c

from pykvd.backup.read_ahead import read_ahead
from pykvd.common.files.oserrors import naming
from pykvd.offline.snapshot_file import opened
from pykvd.offline.snapshot_file import revision_of as store_revision
from pykvd.pb.rpc_pb2 import CORRUPT
from pykvd.store.archive.changes import Changes, sampled_revision
from pykvd.store.archive.format_1 import ReplayOfFormat1
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.objects import Archive, BadObjectError, decode_log
from pykvd.store.archive.replay import ArchiveReplay, Entries
from pykvd.store.archive.timeline import RestorePlan
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.integrity.running_crc import Digest
from pykvd.store.mvcc.record import LEASED, MAIN_SHIFT, key_of
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.revision_times import RevisionTimes
from pykvd.store.mvcc.tables import (
    ALARM,
    ALARM_TABLE,
    DIGEST_KEY,
    LEASE_ID,
    LEASE_TABLE,
    META_TABLE,
    QUOTA_USE_KEY,
    SHORT_TTL,
    TIME_TABLE,
    LeaseRow,
)

#: The number of records that are removed from a store in one transaction.
REMOVED_AT_ONCE = 10_000
DATA_FILE = "data.mdb"
_END = (1 << 96) - 1

Progress = Callable[[int, int], object]
"""Called with the number of objects done, and of all objects."""


class Rebuilt(NamedTuple):
    """The result of rebuilding a store from an archive: its last revision, and any doubts."""

    revision: int
    time_ns: int
    """When that revision was written, at most a second too early; 0 if it is unknown."""
    label_ns: int
    """That time even if the clock was wrong, or else the timestamp of the last object read."""
    base_ns: int
    """The timestamp of the newest change in the snapshot; 0 if it has none."""
    inexact: bool
    """Whether users, roles and leases may be those of a later moment."""
    known: int | None
    """If `inexact`: a nearby revision whose users, roles and leases the logs have shown."""
    corrupt: bool
    """Whether the alarm CORRUPT was raised at that moment."""


def fetch(archive: Archive, snapshot: Name, directory: Path) -> Path:
    """Copy a snapshot to the data file in `directory`, unless it is there; returns the file."""
    file = directory / DATA_FILE
    if not file.exists():
        with naming(file), file.open("xb") as copy:
            for block in archive.read(snapshot):
                copy.write(block)
    return file


def discard(directory: Path) -> None:
    """Remove the store's files that `fetch` and `rebuild` have made in `directory`."""
    for name in (DATA_FILE, "lock.mdb"):
        (directory / name).unlink(missing_ok=True)


def times_of(archive: Archive, snapshot: Name, directory: Path) -> RevisionTimes:
    """Download a snapshot, and return its table of when its revisions were written."""
    discard(directory)
    times = RevisionTimes()
    with opened(directory, fetch(archive, snapshot, directory).stat().st_size) as environment:
        times.load(environment.table(TIME_TABLE))
    return times


def rebuild(
    archive: Archive,
    plan: RestorePlan,
    directory: Path,
    progress: Progress = lambda _done, _total: None,
) -> Rebuilt:
    """Build a data file in `directory` from the archived snapshot and logs that `plan` lists.

    `directory` is empty or already has the plan's snapshot. Raises BadObjectError, other
    ArchiveErrors, RestoreError, OSError.
    """
    total = 1 + len(plan.logs)
    file = fetch(archive, plan.snapshot, directory)
    progress(1, total)
    with opened(directory, file.stat().st_size) as environment:
        builder = _Builder(environment, plan)
        for number, (name, content) in enumerate(read_ahead(archive, plan.logs), 2):
            changes = decode_log(name, content)
            if not builder.apply(name, changes):
                break
            progress(number, total)
        return builder.finish()


def read_through(name: Name, content: Iterable[bytes]) -> None:
    """Check an archived snapshot or log by reading all of it. Raises BadObjectError, StoreError."""
    if name.kind is ObjectKind.LOG:
        decode_log(name, content)
    else:
        for _ in content:
            pass


class _Builder:
    """Replays archived change logs on a snapshot's data file, up to the point to be restored."""

    def __init__(self, environment: Environment, plan: RestorePlan) -> None:
        self._environment = environment
        self._plan = plan
        self._at = store_revision(environment)
        meta = dict(environment.table(META_TABLE))
        self._digest = Digest.decode(meta[DIGEST_KEY]) if DIGEST_KEY in meta else Digest()
        is_old = plan.snapshot.timeline.format == 1
        self._replay = ReplayOfFormat1(plan, environment) if is_old else ArchiveReplay(plan)
        #: All recorded (time, revision) pairs, which date the revisions, including the pairs that a
        #: compaction dropped.
        self._samples = dict(environment.table(TIME_TABLE))
        self._last = plan.snapshot
        #: Every lease seen in the snapshot and the logs, kept in case a restored key refers to a
        #: lease that the rebuilt store no longer has.
        self._leases = dict(environment.table(LEASE_TABLE))

    def apply(self, name: Name, changes: Changes) -> bool:
        """Replay one archived log object; return False once the point to be restored is reached.

        Raises ArchiveError.
        """
        first = bisect_left(changes.ids, (self._at + 1) << MAIN_SHIFT)
        crc = self._digest.newest.crc
        for record in changes.records[first:]:
            crc = google_crc32c.extend(crc, record)
        if name.last >= self._at and crc != name.crc:
            raise BadObjectError(name, f"{name} does not continue the objects before it")
        revision, entries, is_last = self._replay.take(name, changes, self._at)
        end = bisect_left(changes.ids, (revision + 1) << MAIN_SHIFT)
        ids = changes.ids[first:end]
        records = changes.records[first:end]
        if ids:
            self._digest.extend(ids, records)
            entries[META_TABLE, DIGEST_KEY] = self._digest.encode()
        for table, seen in ((LEASE_TABLE, self._leases), (TIME_TABLE, self._samples)):
            seen.update((e.key, e.value) for e in changes.tables if e.table == table and e.value)
        self._environment.write(list(zip(ids, records, strict=True)), [], entries)
        self._at, self._last = max(self._at, revision), name
        return not is_last

    def finish(self) -> Rebuilt:
        """Finish the restored store: drop revisions past the target, and old members' alarms."""
        plan = self._plan
        replay = self._replay
        if plan.revision is not None and plan.revision < self._at:
            self._cut(plan.revision)
        leases = dict(self._environment.table(LEASE_TABLE))
        if replay.inexact:
            short = LeaseRow(SHORT_TTL).encode()
            leases |= {key: self._leases.get(key, short) for key in self._attached() - set(leases)}
        entries: Entries = {
            (LEASE_TABLE, key): LeaseRow(LeaseRow.decode(value).ttl).encode()
            for key, value in leases.items()
        }
        # Remove all alarms: each is about a member, and the new cluster has none of the old
        # members.
        alarms = [key for key, _ in self._environment.table(ALARM_TABLE)]
        entries |= {(ALARM_TABLE, key): None for key in alarms}
        # The stored quota usage is the snapshot's and outdated. Remove it, so that the first start
        # counts again.
        meta = self._environment.table(META_TABLE)
        entries |= {(META_TABLE, key): None for key, _ in meta if key.startswith(QUOTA_USE_KEY)}
        self._environment.write([], [], entries)
        corrupt = any(ALARM.unpack(key)[1] == CORRUPT for key in alarms)
        times = RevisionTimes()
        until = self._last.until
        times.load(self._samples.items())
        time_ns = times.time_of(self._at, until) or 0
        label_ns = time_ns or self._sampled(self._at) or until
        base_ns = self._sampled(plan.snapshot.last)
        return Rebuilt(self._at, time_ns, label_ns, base_ns, replay.inexact, replay.known, corrupt)

    def _sampled(self, revision: int) -> int:
        """Return the recorded time of a revision, even from a wrong clock; 0 if it has none."""
        samples = ((sampled_revision(v), int.from_bytes(k)) for k, v in self._samples.items())
        return max((each for each in samples if each[0] < revision), default=(0, 0))[1]

    def _cut(self, revision: int) -> None:
        """Remove the rebuilt store's records and time samples that are newer than `revision`."""
        environment = self._environment
        first = (revision + 1) << MAIN_SHIFT
        while ids := [each for each, _ in islice(environment.scan(first, _END), REMOVED_AT_ONCE)]:
            environment.write([], ids, {})
        entries: Entries = {
            (TIME_TABLE, key): None
            for key, value in environment.table(TIME_TABLE)
            if sampled_revision(value) >= revision
        }
        # The store's running checksum includes the records that were just removed, so delete it.
        # The next write begins a new checksum.
        entries[META_TABLE, DIGEST_KEY] = None
        environment.write([], [], entries)
        self._at = revision

    def _attached(self) -> set[bytes]:
        """Return the ids of the leases that live keys are attached to."""
        lease_of: dict[bytes, int] = {}
        for ids, records in self._environment.slices(1):
            for record_id, framed in zip(ids, records, strict=True):
                if record_id & LEASED:
                    pair = parse(framed)
                    lease_of[pair.key] = pair.lease
                elif lease_of:
                    lease_of.pop(key_of(framed), None)
        return {LEASE_ID.pack(each) for each in lease_of.values()}
