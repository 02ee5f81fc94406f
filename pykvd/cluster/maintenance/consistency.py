"""Finds members whose data differ from the others', and raises the CORRUPT alarm.

The leader compares; a member that the majority contradicts is wrong. Two cheap comparisons are
always on: the running checksum of all writes finds members that applied something else, and each
second a slice of the stored records, in rotation, finds data that the disk has changed. etcd's
comparisons of whole hashes run according to `--corrupt-check-time`, `--compact-hash-check-time` and
the feature gates.

Members may also have begun with different data, under a release that did not compare those. So once
a minute the leader compares their revisions, and the history that members with different
compactions share. A majority proves nothing then, and the alarm names no member.

The same round compares users, roles, leases and quotas. A difference in those is reported, but
raises no alarm: every key is still right, so it is no reason to stop all writes (ADR 8).
"""

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from pykvd.cluster.maintenance.checksums import (
    COMPACTION,
    DIGEST,
    HASH,
    ONLY_WARNS,
    SHARED,
    SLICE,
    SLICE_RECORDS,
    TABLES,
    UNREADABLE,
    MemberChecksums,
    Reading,
)
from pykvd.cluster.maintenance.periodic import PeriodicTask
from pykvd.cluster.maintenance.table_checksums import TableChecksums, TableComparison
from pykvd.cluster.maintenance.table_differences import TableDifferences
from pykvd.cluster.node.local_member import LocalMember
from pykvd.cluster.node.peers import Peers
from pykvd.cluster.node.responder import IGNORED
from pykvd.cluster.node.write.proposals import Proposals
from pykvd.common.logs import get_logger
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.committer import Committer
from pykvd.store.datadir.storage import StorageMismatchError
from pykvd.store.datadir.sweeper import Sweeper
from pykvd.store.mvcc.record import MAIN_SHIFT

#: Seconds between two comparisons of the members' running checksums and slices of records.
INTERVAL = 1.0
#: If members differ and no majority agrees, wait this many rounds for a missing response before
#: raising a CORRUPT alarm that names no member.
ROUNDS_UNDECIDED = 10
#: One-second rounds between two comparisons of the members' users, roles, leases and quotas.
ROUNDS_BETWEEN_TABLES = 60
#: Rounds until those tables are compared again if a member did not take part.
ROUNDS_BEFORE_RETRY = 5
#: Seconds that another member may take to return a cheap checksum.
CALL_TIMEOUT = 5.0
#: Seconds that another member may take to hash its whole store, which is slow for a large store.
HASH_TIMEOUT = 300.0
#: The member id in an alarm if there is no majority to tell which member is wrong (as in etcd).
UNKNOWN_MEMBER = 0
CHECKS = (DIGEST, SLICE, HASH, COMPACTION, TABLES, SHARED)
#: The outcomes of a comparison in the metrics; `skipped` means that responses were missing.
OUTCOMES = ("equal", "different", "skipped")

_log = get_logger("corruption")


def divergent_members(readings: Mapping[int, Reading], members: int) -> list[int]:
    """Return the members whose checksum differs from that of a majority of all `members`.

    A reading of None counts as unknown; a member with UNREADABLE always differs. The result is
    UNKNOWN_MEMBER if readings differ and no majority agrees.
    """
    known = {member: reading for member, reading in readings.items() if reading is not None}
    unreadable = sorted(member for member, reading in known.items() if reading == UNREADABLE)
    votes = Counter(reading for reading in known.values() if reading != UNREADABLE)
    if len(votes) <= 1:
        return unreadable
    right, count = votes.most_common(1)[0]
    if count * 2 > members:
        return sorted(member for member, reading in known.items() if reading != right)
    return [UNKNOWN_MEMBER, *unreadable]


class ConsistencyMonitor(PeriodicTask):
    """Compares the members' checksums while this member leads, and raises CORRUPT if they differ.

    The whole store is compared every `hash_interval` seconds, new compactions every
    `compact_hash_interval`; 0 turns either off.
    """

    def __init__(
        self,
        local: LocalMember,
        applier: Applier,
        proposals: Proposals,
        peers: Peers,
        own: MemberChecksums,
        *,
        committer: Committer,
        sweeper: Sweeper,
        hash_interval: float = 0.0,
        compact_hash_interval: float = 0.0,
        interval: float = INTERVAL,
    ) -> None:
        super().__init__()
        self._local = local
        self._applier = applier
        self._proposals = proposals
        self._peers = peers
        self._own = own
        self._committer = committer
        self._sweeper = sweeper
        self._interval = interval
        self._hash_interval = hash_interval
        self._compact_hash_interval = compact_hash_interval
        #: The ids of the next record to compare between members, and of the last record of this
        #: pass.
        self._cursor = self._last = 0
        self._compared = -1
        self._undecided: Counter[str] = Counter()
        self._now = asyncio.get_running_loop().time
        self._rounds_until_tables = 0
        # Since when each member has responded that it cannot compare a slice of records, on the
        # loop's clock.
        self._skipped_since: dict[int, float] = {}
        # The members that are compacted to another revision than this one, so that their records
        # cannot be compared slice by slice. Their data were compared instead by a hash of the live
        # keys and the common history.
        self._hashed_instead: set[int] = set()
        #: The tables in which other members differ from this one, while it leads.
        self.table_differences = TableDifferences(local)
        #: The number of comparisons made, by kind (CHECKS) and outcome (OUTCOMES).
        self.outcomes: Counter[tuple[str, str]] = Counter()
        #: The number of passes in which all stored records were compared between the members.
        self.passes = 0
        #: When the last full pass of comparisons ended, in seconds since the epoch; at first, when
        #: this member started.
        self.passed_at = local.machine.time_ns() / 1e9

    def start(self) -> None:
        """Start the periodic comparisons between members, which run while this member leads."""
        self._while_leading(self._interval, self._compare_digest)
        self._while_leading(self._interval, self._compare_slice)
        self._while_leading(self._interval, self._compare_tables)
        self._while_leading(self._hash_interval, self._compare_hash)
        self._while_leading(self._compact_hash_interval, self._compare_compaction)

    def _while_leading(self, seconds: float, compare: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            if self._local.is_leader and len(self._local.membership.members) > 1:
                await compare()
            else:
                self._skipped_since.clear()
                self.table_differences.clear()
                self._rounds_until_tables = 0

        if seconds > 0:
            self._every(seconds, run)

    def uncompared_seconds(self) -> dict[int, float]:
        """As leader, return for how many seconds each member's records could not be compared."""
        if not self._local.is_leader:
            return {}
        others = self._local.membership.members.keys() - {self._local.member_id}
        seconds = dict.fromkeys(sorted(others), 0.0)
        for member in (others & self._skipped_since.keys()) - self._hashed_instead:
            seconds[member] = self._now() - self._skipped_since[member]
        return seconds

    # The comparisons

    async def _compare_digest(self) -> None:
        """Compare the members' checksums of all writes, at a point that most of them remember."""
        digest = self._applier.store.backend.digest
        revisions = [each.revision for each in digest.checkpoints]
        own = self._own.digest(digest.origin, revisions)
        query = {"origin": digest.origin, "revisions": revisions}
        responses = await self._ask(DIGEST, query, CALL_TIMEOUT)
        responses[self._local.member_id] = own
        common = Counter(point for response in responses.values() for point in response)
        # Compare the checksums at the point (a revision or a log index) that most members have
        # reported. On a tie prefer the log index, which covers more writes.
        point = max(common, key=lambda each: (common[each], each.startswith("index")), default="")
        readings = {member: response.get(point) for member, response in responses.items()}
        self._judge(DIGEST, readings, {"at": point})

    async def _compare_slice(self) -> None:
        """Compare the next slice of stored records; a difference is rechecked before the alarm."""
        store = self._applier.store
        first = self._cursor
        compacted = store.compact_revision
        if not first:
            # A new pass over all stored records begins: end it at the present revision. Otherwise
            # it would follow new writes for ever.
            self._last = (store.revision + 1 << MAIN_SHIFT) - 1
        found = await self._own.read_slice(first, self._last)
        if found is None:
            self.outcomes[SLICE, "skipped"] += 1
            return
        if first and not found.records:
            self._end_pass()
            return
        for again in (found.crc == UNREADABLE, True):
            index = self._committer.reached
            where = {"index": index, "first": first, "last": found.last, "compacted": compacted}
            readings = await self._ask(SLICE, where, CALL_TIMEOUT)
            own = await self._own.slice_reading(**where) if again else found.crc
            readings[self._local.member_id] = own
            if not divergent_members(readings, len(self._local.membership.members)):
                break
        self._judge(SLICE, readings, where)
        self._note_skipped(readings)
        if sum(reading is not None for reading in readings.values()) > 1:
            self._cursor = found.last + 1

    def _end_pass(self) -> None:
        self._cursor = 0
        self.passes += 1
        self.passed_at = self._local.machine.time_ns() / 1e9

    def _note_skipped(self, readings: Mapping[int, Reading]) -> None:
        self._skipped_since = {
            member: self._skipped_since.get(member, self._now())
            for member, reading in readings.items()
            if reading is None
        }

    async def _compare_tables(self) -> None:
        """Compare the members' users, roles, leases, quotas and compaction revisions."""
        self._rounds_until_tables -= 1
        # Skip the comparison while a CORRUPT alarm is active. A second alarm, which names no
        # member, would tell nothing new and would outlast the repair of a named member.
        has_alarm = any(kind == rpc.CORRUPT for _, kind in self._applier.alarms)
        if self._rounds_until_tables > 0 or has_alarm:
            return
        self._rounds_until_tables = ROUNDS_BEFORE_RETRY
        before = await self._own.tables(self._committer.reached)
        if before is None:
            return
        query = {"index": before.applied_index, ONLY_WARNS: True}
        responses = await self._ask(TABLES, query, CALL_TIMEOUT)
        others = {
            member: TableChecksums.from_fields(fields)
            for member, fields in responses.items()
            if fields
        }
        indexes = [each.applied_index for each in (before, *others.values())]
        after = await self._own.tables(max(indexes))
        if after is None or not others:
            self.outcomes[TABLES, "skipped"] += 1
            return
        if len(others) + 1 == len(self._local.membership.members):
            self._rounds_until_tables = ROUNDS_BETWEEN_TABLES
        # Delay the next comparison of users, roles and leases in proportion to their number of
        # rows, so that on average it reads no more per round than the comparison of key records.
        self._rounds_until_tables += before.rows // SLICE_RECORDS
        await self._judge_tables(before, others, after)

    async def _judge_tables(
        self, before: TableChecksums, others: Mapping[int, TableChecksums], after: TableChecksums
    ) -> None:
        compared = {member: TableComparison(before, each, after) for member, each in others.items()}
        tables = {member: each.tables() for member, each in compared.items()}
        self.table_differences.update(tables)
        revision_differs = any(each.revision_differs() for each in compared.values())
        differs = revision_differs or any(any(each.values()) for each in tables.values())
        self.outcomes[TABLES, "different" if differs else "equal"] += 1
        summaries = {self._local.member_id: after, **others}
        if revision_differs:
            checksums = {member: each._asdict() for member, each in summaries.items()}
            self._accuse(UNKNOWN_MEMBER, TABLES, checksums, {"differing": ["revision"]})
        elif any(each.compaction_differs() for each in compared.values()):
            # A different compaction revision alone is no corruption: the members may still have the
            # same keys.
            await self._compare_shared(before, max(each.compacted for each in summaries.values()))
        else:
            self._hashed_instead = set()

    async def _compare_shared(self, own: TableChecksums, compacted: int) -> None:
        """Compare the live keys, and the history since the latest compaction of any member."""
        self._rounds_until_tables += len(self._applier.store.index.live) // SLICE_RECORDS
        revision = max(own.revision, compacted)
        where = {"index": own.applied_index, "revision": revision, "compacted": compacted}
        asking = self._ask(SHARED, where, HASH_TIMEOUT)
        own_hash, readings = await asyncio.gather(self._own.shared_hash(**where), asking)
        readings[self._local.member_id] = own_hash
        known = {member: reading for member, reading in readings.items() if reading is not None}
        if own_hash is None or len(known) == 1:
            self.outcomes[SHARED, "skipped"] += 1
            return
        self._hashed_instead = set(known)
        if len(set(known.values())) > 1:
            self.outcomes[SHARED, "different"] += 1
            self._accuse(UNKNOWN_MEMBER, SHARED, readings, where)
            return
        self.outcomes[SHARED, "equal"] += 1
        if self._have_all_responded(readings):
            self._end_pass()

    async def _compare_compaction(self) -> None:
        """Compare the hashes that the members took at their newest common compaction, once."""
        for taken in self._sweeper.hashes.newest_first():
            if taken.revision <= self._compared:
                return
            where = {"revision": taken.revision, "compacted": taken.compact_revision}
            readings = await self._ask(COMPACTION, where, CALL_TIMEOUT)
            readings[self._local.member_id] = taken.hash
            self._judge(COMPACTION, readings, where)
            if self._have_all_responded(readings):
                self._compared = taken.revision
                return

    def _have_all_responded(self, readings: Mapping[int, Reading]) -> bool:
        """Return whether every member has sent a checksum that could be compared."""
        known = sum(reading is not None for reading in readings.values())
        return known == len(self._local.membership.members)

    async def _compare_hash(self) -> None:
        """Compare the members' HashKV of the whole store at the present revision."""
        store = self._applier.store
        index = self._committer.reached
        revision = store.revision
        compacted = store.compact_revision
        where = {"index": index, "revision": revision, "compacted": compacted}
        asking = self._ask(HASH, where, HASH_TIMEOUT)
        own, readings = await asyncio.gather(self._own.hash(**where), asking)
        readings[self._local.member_id] = own
        self._judge(HASH, readings, where)

    async def _ask(self, kind: str, query: object, limit: float) -> dict[int, Any]:
        """Collect the other members' checksums, leaving out members that do not respond."""
        payload = json.dumps(query).encode()
        others = [each for each in self._local.membership.members if each != self._local.member_id]
        calls = (self._peers.call(member, kind, payload, limit) for member in others)
        replies = await asyncio.gather(*calls, return_exceptions=True)
        return {
            member: json.loads(reply)
            for member, reply in zip(others, replies, strict=True)
            if isinstance(reply, bytes)
        }

    # The verdict

    def _judge(
        self, kind: str, readings: Mapping[int, Reading], where: Mapping[str, object]
    ) -> None:
        members = len(self._local.membership.members)
        known = sum(reading is not None for reading in readings.values())
        wrong = divergent_members(readings, members)
        outcome = "different" if wrong else "equal" if known > 1 else "skipped"
        self.outcomes[kind, outcome] += 1
        if UNKNOWN_MEMBER in wrong and known < members and self._may_tell_later(kind):
            return
        self._undecided[kind] = 0
        for member in wrong:
            self._accuse(member, kind, readings, where)

    def _may_tell_later(self, kind: str) -> bool:
        """Return whether to delay a CORRUPT alarm, as a late response may show who is wrong."""
        self._undecided[kind] += 1
        return self._undecided[kind] < ROUNDS_UNDECIDED

    def _accuse(
        self, member: int, kind: str, readings: Mapping[int, object], where: Mapping[str, object]
    ) -> None:
        # Compare the tables again as soon as the CORRUPT alarm is disarmed.
        self._rounds_until_tables = 0
        if (member, rpc.CORRUPT) in self._applier.alarms:
            return
        _log.error(
            "found data inconsistency between members; raising the CORRUPT alarm",
            check=kind,
            corrupt_member_id=f"{member:x}",
            checksums={f"{each:x}": reading for each, reading in readings.items()},
            **where,
        )
        request = rpc.AlarmRequest(
            memberID=member, action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.CORRUPT
        )
        payload = request.SerializeToString()
        self._proposals.propose(Command.ALARM, payload, request, IGNORED)

    # Before serving

    async def check_at_start(self) -> None:
        """Refuse to serve data that differ from another member's (InitialCorruptCheck).

        Members that do not answer or cannot be compared now are ignored. Raises
        StorageMismatchError.
        """
        store = self._applier.store
        index = self._committer.reached
        # Finish any compaction that an earlier process left unfinished, or the store could not be
        # hashed.
        self._sweeper.resume()
        await self._sweeper.swept()
        revision = store.revision
        compacted = store.compact_revision
        where = {"index": index, "revision": revision, "compacted": compacted}
        own = await self._own.hash(**where)
        readings: dict[int, Reading] = await self._ask(HASH, where, CALL_TIMEOUT)
        for member, reading in readings.items():
            if reading is not None and reading != own:
                raise StorageMismatchError(
                    f"found data inconsistency with peers: at revision {revision} this member's "
                    f"hash is {own}, that of member {member:x} is {reading}"
                )
        _log.info(
            "initial corruption checking passed; no corruption",
            local_member_id=f"{self._local.member_id:x}",
            compared_with=sorted(f"{each:x}" for each, r in readings.items() if r is not None),
        )
