"""Automatic compaction in a cluster: only the leader compacts, in both modes, also a new one."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from pykvd.cluster.maintenance import autocompaction
from pykvd.cluster.maintenance.autocompaction import AutoCompactor
from tests.harness import eventually
from tests.integration.cluster.together import NAMES, Together, together

if TYPE_CHECKING:
    from pathlib import Path


def compactions(node: Any, *, succeeded: bool) -> int:
    """How many this member has applied."""
    found = node.timings.apply_seconds.get(("Compaction", succeeded))
    return sum(found.counts) if found else 0


def compactor_of(node: Any, *settings: Any, **more: Any) -> AutoCompactor:
    return AutoCompactor(node.local, node.applier, node.writes.proposals, *settings, **more)


async def write_until_compacted(cluster: Together, at_least: int) -> None:
    async def compacted() -> bool:
        await cluster.clients["n1"].put(b"k")
        counts = [compactions(cluster.node(each), succeeded=True) for each in NAMES]
        return min(counts) >= at_least

    await eventually(compacted, "compactions")


async def test_auto_compaction_does_not_wait_for_its_interval_when_storage_space_is_short(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interval alone would take an hour; the retention is kept all the same."""
    monkeypatch.setattr(autocompaction, "SAMPLES", 100_000)
    async with together(tmp_path) as cluster:
        name = await cluster.leader()
        store = cluster.node(name).store
        compactor = compactor_of(
            cluster.node(name), "revision", 3.0, interval=3600.0, is_urgent=lambda: True
        )
        for _ in range(9):
            await cluster.clients[name].put(b"k")
        compactor.start()

        async def compacted() -> bool:
            return bool(store.compact_revision == store.revision - 3)

        await eventually(compacted, "a compaction")
        compactor.stop()


@pytest.mark.parametrize(("mode", "retention"), [("periodic", 0.2), ("revision", 3.0)])
async def test_auto_compaction_runs_only_on_the_leader_and_continues_after_a_leader_change(
    tmp_path: Path, mode: str, retention: float
) -> None:
    async with together(tmp_path) as cluster:
        first = await cluster.leader()
        compactors = [
            compactor_of(cluster.node(name), mode, retention, interval=0.05) for name in NAMES
        ]
        for each in compactors:
            each.start()
        await write_until_compacted(cluster, 3)
        second = next(name for name in NAMES if name != first)
        await cluster.node(first).leader.move_leader(cluster.node(second).local.member_id)
        assert await cluster.leader() == second
        await write_until_compacted(cluster, 6)
        for each in compactors:
            each.stop()
        await asyncio.gather(*(cluster.node(name).committer.flush() for name in NAMES))
        # Two that compact at a time would meet the same revision: one of them is refused.
        for name in NAMES:
            assert compactions(cluster.node(name), succeeded=False) == 0
        kept = cluster.node(first).store
        if mode == "revision":
            assert kept.revision - kept.compact_revision >= 3
