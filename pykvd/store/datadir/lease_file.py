"""When the leases of a lone member end, so that its next start can count the time between.

The file has a line of JSON, and then a record for each grant and renewal, which is written before
the answer. A kill loses none of them. They are not synced, so a power cut may: the first line
therefore says, durably, up to which TTL leases may have been renewed. Whatever is in doubt is left
out, and those leases run from the time that the log has.
"""

import json
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from struct import Struct

from pykvd.common import durable, formats
from pykvd.store.datadir.host_time import Time, host_time
from pykvd.store.lessor import Lease, Lessor

#: A lease, and the uptime at which it ends. Records are aligned, so none spans two sectors.
RECORD = Struct(">qd")
#: The file is rewritten when this many records more than there are leases were appended.
SPARE_RECORDS = 1 << 16
#: Seconds by which the wall clock may move against the uptime before that is recorded.
DRIFT_S = 0.1


class LeaseFile:
    """The file for one start, in the Raft `term`, of the store with the identity `store`."""

    def __init__(
        self, path: Path, lessor: Lessor, store: str, term: int, now: Callable[[], Time] = host_time
    ) -> None:
        self._path = path
        self._lessor = lessor
        self._store = store
        self._term = term
        self._now = now
        self._ends: dict[int, float] = {}
        #: The ends by a right wall clock, of leases that were not renewed since a reboot.
        self._wall_ends: dict[int, float] = {}
        #: The time in the first line; None while there is no file of this start.
        self._saved: Time | None = None
        self._has_failed = False
        self._renewed = self._appended = 0

    def read(self) -> dict[int, float]:
        """The seconds that leases have left, for those of which that is known."""
        try:
            line, _, records = self._path.read_bytes().partition(b"\n")
            head = json.loads(line)
            # Each start takes a term, so no other server has renewed a lease since.
            expected = formats.DAEMON_LEASES, self._store, self._term - 1
            if (head["format"], head["store"], head["term"]) != expected:
                return {}
            then, now = Time(*head["time"]), self._now()
            uptime = then.uptime + now.since(then)
            doubtful = 0 if now.is_same_boot(then) else int(head["renewed"])
        except (OSError, ValueError, LookupError, TypeError):
            return {}
        ends = dict(RECORD.iter_unpack(records[: len(records) - len(records) % RECORD.size]))
        left = {
            lease.id: min(lease.remaining or lease.ttl, ends[lease.id] - uptime)
            for lease in self._lessor.leases.values()
            if lease.id in ends and lease.ttl > doubtful
        }
        if then.is_synced and not (now.is_synced or now.is_same_boot(then)):
            self._wall_ends = {each: ends[each] - then.uptime + then.wall for each in left}
        return left

    def catch_up(self, lessor_now: float) -> None:
        """Call it regularly: deducts the time of a reboot once the wall clock is synchronised."""
        if not (self._wall_ends and (now := self._now()).is_synced):
            return
        ends, self._wall_ends, lessor = self._wall_ends, {}, self._lessor
        left = {
            each: ends[each] - now.wall
            for each in ends.keys() & self._ends.keys() & lessor.leases.keys()
            if max(0, ends[each] - now.wall) < self._ends[each] - now.uptime
        }
        lessor.on_started = None  # these are no renewals
        lessor.resume(left, lessor_now)
        lessor.on_started = self._started
        self._ends |= {each: now.uptime + seconds for each, seconds in left.items()}
        self.save()

    def follow(self, left: Mapping[int, float]) -> None:
        """Record the present leases, of which some have `left` seconds, and all later changes."""
        uptime = self._now().uptime
        for lease in () if self._lessor.frozen else self._lessor.leases.values():
            self._ends[lease.id] = uptime + left.get(lease.id, lease.remaining or lease.ttl)
        self._lessor.on_started = self._started
        self.save()

    def _started(self, lease: Lease) -> None:
        self._wall_ends.pop(lease.id, None)
        is_renewal = lease.id in self._ends
        end = self._ends[lease.id] = self._now().uptime + lease.ttl
        if self._has_failed:
            return
        self._appended += 1
        if is_renewal and lease.ttl > self._renewed:
            self.save(renewed=2 * lease.ttl)
        elif not (self._saved and self._has_room() and self._append(RECORD.pack(lease.id, end))):
            self.save(self._renewed)

    def _has_room(self) -> bool:
        return self._appended < len(self._lessor.leases) + SPARE_RECORDS

    def _append(self, record: bytes) -> bool:
        with suppress(OSError):
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
            try:
                return os.write(descriptor, record) == len(record)
            finally:
                os.close(descriptor)
        return False

    def check(self) -> None:
        """Call it regularly: saves again after a failure, or if the wall clock was set."""
        now = self._now()
        then = self._saved or now
        drift = abs(now.wall - then.wall - (now.uptime - then.uptime))
        if self._has_failed or drift > DRIFT_S or now.is_synced != then.is_synced:
            self.save()

    def save(self, renewed: int = 0) -> None:
        """Write the whole file durably, or else remove it."""
        if not (self._ends or self._saved):
            return
        leases, now = self._lessor.leases, self._now()
        self._ends = {lease: end for lease, end in self._ends.items() if lease in leases}
        head = {"format": formats.DAEMON_LEASES, "store": self._store, "term": self._term}
        line = json.dumps(head | {"time": now, "renewed": renewed}).encode()
        line += b" " * (-(len(line) + 1) % RECORD.size) + b"\n"
        data = line + b"".join(RECORD.pack(*each) for each in self._ends.items())
        # On a full disk the second attempt has the room of the old file.
        self._has_failed = not (self._write(data) or self._write(data))
        self._saved, self._renewed, self._appended = now, renewed, 0

    def _write(self, data: bytes) -> bool:
        try:
            durable.write_file(self._path, data, 0o600)
        except OSError:
            with suppress(OSError):
                self._path.unlink()
                durable.sync(self._path.parent)
            return False
        return True
