"""Each comparison by itself: what it finds, and that it accuses no member while all is well."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING

import pytest

from pykvd.pb import rpc_pb2 as rpc
from pykvd.server import maintenance
from pykvd.server.wiring import make_monitor
from tests.harness import eventually
from tests.harness.damage import forge, forge_stopped
from tests.integration.cluster.together import NAMES, Together, together

if TYPE_CHECKING:
    from pathlib import Path

    from pykvd.cluster.maintenance.consistency import ConsistencyMonitor

SECRET = b"the value that the disk will change"


@pytest.fixture
def only(monkeypatch: pytest.MonkeyPatch):
    """Give every member that starts these comparisons and no others."""

    def choose(**intervals: float) -> None:
        monkeypatch.setattr(
            maintenance,
            "make_monitor",
            lambda node, **_: make_monitor(node, **intervals),
        )

    return choose


def monitors(cluster: Together) -> list[ConsistencyMonitor]:
    return [server._running.maintenance._monitor for server in cluster.servers.values()]


def outcomes(cluster: Together) -> Counter[tuple[str, str]]:
    """Of all members: the leader compares, and a corrupt leader hands leadership over."""
    return sum((monitor.outcomes for monitor in monitors(cluster)), Counter())


async def with_a_changed_value(cluster: Together, home: Path, name: str) -> None:
    """Restart the cluster with one value of one member changed."""
    for number in range(20):
        await cluster.clients["n1"].put(b"k%d" % number)
    revision = await cluster.clients["n1"].put(b"secret", SECRET)

    async def applied() -> bool:
        return bool(cluster.node(name).store.revision == revision)

    await eventually(applied, "the member to apply it")
    await cluster.stop()
    forge_stopped(home / name, SECRET, SECRET.upper())
    await cluster.start()


async def accused(cluster: Together) -> set[tuple[int, int]]:
    """The alarms, once there are any."""
    node = cluster.node("n1")

    async def raised() -> bool:
        return bool(node.applier.alarms)

    await eventually(raised, "an alarm")
    return set(node.applier.alarms)


@pytest.mark.parametrize("leader", ["n1", "n2"])
async def test_the_periodic_full_hash_check_raises_a_corrupt_alarm_for_a_changed_value(
    tmp_path: Path, only, leader: str
) -> None:
    only(hash_interval=0.05, interval=0.0)
    async with together(tmp_path) as cluster:
        await with_a_changed_value(cluster, tmp_path, "n2")
        await cluster.lead(leader)
        assert await accused(cluster) == {(cluster.node("n2").local.member_id, rpc.CORRUPT)}
        assert outcomes(cluster)["hash", "different"]


async def test_incremental_checksum_comparison_continues_under_writes_and_finds_a_corrupt_member(
    tmp_path: Path, only
) -> None:
    only(interval=0.05)
    async with together(tmp_path) as cluster:
        client, leader = cluster.clients["n1"], await cluster.leader()
        monitor = cluster.servers[leader]._running.maintenance._monitor
        odd, begun = cluster.node(next(each for each in NAMES if each != leader)), monitor.passed_at

        async def passed(count: int) -> bool:
            return monitor.passes >= count

        first = monitor.passes + 1
        await eventually(lambda: passed(first), "a pass over no keys")
        assert monitor.passed_at > begun
        await client.put(b"secret", SECRET)

        async def write() -> None:
            while True:
                await client.put(b"beat")

        writers = asyncio.gather(write(), write(), return_exceptions=True)
        later = monitor.passes + 3
        await eventually(lambda: passed(later), "passes beside writes")
        await odd.store.backend.read(lambda store: forge(store, SECRET, SECRET.upper()))
        assert await accused(cluster) == {(odd.local.member_id, rpc.CORRUPT)}
        assert all("corrupt cluster" in str(each) for each in await writers)


async def test_the_compaction_hash_check_passes_equal_members_and_finds_a_corrupt_member(
    tmp_path: Path, only
) -> None:
    only(compact_hash_interval=0.05, interval=0.0)
    async with together(tmp_path) as cluster:
        client = cluster.clients["n2"]
        for number in range(5):
            await client.put(b"k", b"%d" % number)
        assert not outcomes(cluster)
        await client.compact(4)

        async def compared() -> bool:
            return bool(outcomes(cluster)["compaction", "equal"])

        await eventually(compared, "a comparison")
        assert not outcomes(cluster)["compaction", "different"]
        await with_a_changed_value(cluster, tmp_path, "n3")
        await cluster.clients["n1"].compact(cluster.node("n1").store.revision)
        assert await accused(cluster) == {(cluster.node("n3").local.member_id, rpc.CORRUPT)}


async def test_running_checksums_raise_a_corrupt_alarm_for_a_member_that_applied_an_extra_write(
    tmp_path: Path,
) -> None:
    async with together(tmp_path) as cluster:
        await cluster.clients["n1"].put(b"a")
        odd = cluster.node("n3")
        # As if a defect had it skip what the others did.
        odd.store.begin()
        odd.store.put(b"a", b"not what the others have", 0)
        odd.store.end()
        await cluster.clients["n1"].put(b"b")
        assert await accused(cluster) == {(odd.local.member_id, rpc.CORRUPT)}

        async def by_digest() -> bool:
            return bool(outcomes(cluster)["digest", "different"])

        await eventually(by_digest, "the running checksums to differ")


async def test_writes_and_compactions_raise_no_false_corruption_alarm(tmp_path: Path, only) -> None:
    """Members commit and sweep at different times; no comparison may take that for a difference."""
    options = {"backend_batch_interval": 0.02, "compaction_batch_limit": 7}
    only(interval=0.01, hash_interval=0.05, compact_hash_interval=0.05)
    async with together(tmp_path, **options) as cluster:

        async def write(name: str) -> None:
            client = cluster.clients[name]
            for number in range(150):
                revision = await client.put(b"%d" % (number % 20), name.encode() * 50)
                if number % 7 == 0:
                    await client.delete(b"%d" % (number % 13))
                if number % 20 == 0 and name == "n2":
                    await client.compact(revision, physical=False)

        await asyncio.gather(*map(write, NAMES))

        async def compared() -> bool:
            kinds = ("digest", "slice", "hash", "compaction")
            passes = sum(monitor.passes for monitor in monitors(cluster))
            return passes > 2 and all(outcomes(cluster)[kind, "equal"] for kind in kinds)

        await eventually(compared, "each comparison to be made")
        assert not [kind for kind, outcome in outcomes(cluster) if outcome == "different"]
        assert not cluster.node("n1").applier.alarms
