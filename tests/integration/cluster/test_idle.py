"""What members do while no client calls them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.cluster.maintenance import checksums
from pykvd.server import maintenance
from pykvd.server.wiring import make_monitor
from tests.harness import eventually
from tests.integration.cluster.together import NAMES, together

if TYPE_CHECKING:
    from pathlib import Path

    import pytest


async def test_corruption_checks_on_an_idle_cluster_write_nothing_and_read_equally_on_all_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scans, scan = [], checksums._scan

    def counted(environment, first: int, last: int) -> checksums.Slice:
        found = scan(environment, first, last)
        scans.extend([environment] * bool(found.records))
        return found

    monkeypatch.setattr(checksums, "_scan", counted)
    monkeypatch.setattr(
        maintenance, "make_monitor", lambda node, **_: make_monitor(node, interval=0.02)
    )
    async with together(tmp_path) as cluster:
        await cluster.clients["n1"].put(b"k")
        leader = await cluster.leader()
        monitor = cluster.servers[leader]._running.maintenance._monitor
        backends = [cluster.node(name).store.backend for name in NAMES]

        async def commits_after(passes: int) -> list[int]:
            wanted = monitor.passes + passes

            async def passed() -> bool:
                return monitor.passes >= wanted

            await eventually(passed, "passes")
            return [sum(each.statistics.commit_seconds.counts) for each in backends]

        before = await commits_after(10)
        scans.clear()
        assert await commits_after(10) == before
        reads = [scans.count(each.environment) for each in backends]
        assert max(reads) - min(reads) <= 1
