"""For every moment of a random history: restore it and compare with the model."""

from pathlib import Path
from random import Random

from pykvd.backup.restore_point import Moment, rebuild_moment
from pykvd.offline.snapshot_range import snapshot_range
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import LEASE_ID
from tests.unit.store.archive.cluster import Member, MemoryStore

Pairs = dict[bytes, tuple[bytes, int]]
KEYS = [b"a", b"b", b"c", b"d"]


def restored(archive: Archive, moment: Moment, directory: Path) -> tuple[int, Pairs]:
    """The revision and the pairs of a restored moment, whose leases must be there."""
    directory.mkdir()
    found = rebuild_moment(archive, archive.catalog(), moment, directory)
    answer = snapshot_range(directory / "data.mdb", rpc.RangeRequest(key=b"\0", range_end=b"\0"))
    environment = Environment(directory, readonly=True)
    leases = {LEASE_ID.unpack(key)[0] for key, _ in environment.table("lease")}
    environment.close()
    assert {pair.lease for pair in answer.kvs} <= leases | {0}
    return found.revision, {pair.key: (pair.value, pair.lease) for pair in answer.kvs}


class Story:
    """Random changes of a member, and what it holds after each."""

    def __init__(self, member: Member, rng: Random) -> None:
        self.member = member
        self.rng = rng
        self.pairs: Pairs = {}
        self.leases: list[int] = []
        self.at: dict[int, Pairs] = {}
        #: A time at which the state was that of a revision.
        self.times: list[tuple[int, int]] = []

    async def step(self) -> None:
        """Make one change."""
        action = self.rng.choice(["put"] * 5 + ["delete", "grant", "leased", "revoke", "compact"])
        revision = await getattr(self, action)()
        self.at[revision] = dict(self.pairs)
        self.times.append((self.member.time_ns(), revision))
        self.member.skip(3)

    async def put(self, lease: int = 0) -> int:
        key, value = self.rng.choice(KEYS), self.rng.randbytes(3)
        self.pairs[key] = (value, lease)
        return await self.member.do(rpc.PutRequest(key=key, value=value, lease=lease))

    async def delete(self) -> int:
        key = self.rng.choice(KEYS)
        self.pairs = {each: pair for each, pair in self.pairs.items() if each < key}
        return await self.member.do(rpc.DeleteRangeRequest(key=key, range_end=b"\0"))

    async def grant(self) -> int:
        self.leases.append(len(self.times) + 1)
        return await self.member.do(rpc.LeaseGrantRequest(ID=self.leases[-1], TTL=9000))

    async def leased(self) -> int:
        return await self.put(self.rng.choice(self.leases or [0]))

    async def revoke(self) -> int:
        if not self.leases:
            return await self.put()
        lease = self.leases.pop(self.rng.randrange(len(self.leases)))
        self.pairs = {key: pair for key, pair in self.pairs.items() if pair[1] != lease}
        return await self.member.do(rpc.LeaseRevokeRequest(ID=lease))

    async def compact(self) -> int:
        store = self.member.node.store
        if store.revision <= store.compact_revision + 1:
            return await self.put()
        return await self.member.do(rpc.CompactionRequest(revision=store.revision))


async def test_every_revision_and_time_of_a_random_history_is_restored_correctly(
    tmp_path: Path,
) -> None:
    rng = Random(17)
    async with Member(tmp_path / "member", MemoryStore(), backup_every=30.0) as member:
        event_log = Story(member, rng)
        await member.archived()
        for number in range(60):
            await event_log.step()
            if rng.random() < 0.2:
                await member.archived()
            if number % 20 == 19:
                await member.archiver.finish()
                member.hand_over()
        await member.archived()
    catalog = member.archive.catalog()
    assert [stretch.gap for stretch in catalog.stretches()] == [False]
    assert len(catalog.timelines[-1].snapshots) > 2
    for revision, pairs in event_log.at.items():
        moment = Moment(revision)
        assert restored(member.archive, moment, tmp_path / f"r{revision}") == (revision, pairs)
    for time_ns, revision in event_log.times[:-1:5]:
        moment = Moment(at=time_ns)
        found, pairs = restored(member.archive, moment, tmp_path / f"t{time_ns}")
        assert (found, pairs) == (revision, event_log.at[revision])
