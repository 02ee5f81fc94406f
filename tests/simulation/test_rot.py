"""A value that has changed on one member's disk stays there."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.archive_world import CALM, ArchiveWorld, archiving
from tests.simulation.simulator.operation import Method
from tests.simulation.simulator.planted import FAULTS
from tests.simulation.simulator.rot import KEY, RIGHT
from tests.simulation.simulator.run import SeedFailed, run_world
from tests.simulation.simulator.script import Script


def test_a_leader_with_a_corrupt_value_transfers_leadership_instead_of_sending_a_snapshot() -> None:
    with Script(snapshot_count=5, snapshot_catchup=0) as script:
        corrupt, (healthy, behind) = script.leader, script.followers
        behind.crash()
        script.world.rot.write()
        for _ in range(30):
            revision = script.put(corrupt, b"k")
        script.compact(corrupt, revision)
        script.run(1.0)
        script.world.rot.strike(corrupt)
        assert script.world.rot.victim is corrupt
        behind.start()
        script.until(lambda: behind.serving)
        assert script.leader is healthy
        assert RIGHT in behind.node.store.get(KEY)
        assert corrupt.node.local.corruption


def test_a_leader_that_reads_a_corrupt_value_in_a_write_stops_and_the_others_apply_it() -> None:
    with Script() as script:
        corrupt, others = script.leader, script.followers
        script.world.rot.write()
        script.run(1.0)
        script.world.rot.strike(corrupt)
        corrupt.node.store.backend._recent.clear()  # or it would not read the file
        read = rpc.RequestOp(request_range=rpc.RangeRequest(key=KEY))
        write = rpc.RequestOp(request_put=rpc.PutRequest(key=b"k1", value=b"%d" % script.number))
        script.ask(others[0], Method.TXN, rpc.TxnRequest(success=[read, write]))
        script.until(lambda: not corrupt.serving)
        script.until(lambda: all(each.node.store.get(b"k1") for each in others))


def test_forcing_a_new_cluster_from_a_store_with_a_corrupt_value_is_refused() -> None:
    with Script() as script:
        victim = script.followers[0]
        script.world.rot.write()
        script.run(1.0)
        script.world.rot.strike(victim)
        victim.crash()
        victim.start_torn()
        assert script.world.counts["changed value refused at a start"] == 1
        victim.start()


def archive_from_a_corrupt_leader() -> ArchiveWorld:
    """A run whose restores are all compared with the model."""
    with archiving():
        world = ArchiveWorld(0, calm=CALM)
        world.plan.rot, world.plan.seconds = True, 8.0
        world.config = replace(world.config, backup_every=2.0)
        run_world(world)
    return world


def test_no_backup_contains_a_value_corrupted_on_the_leaders_disk() -> None:
    counts = archive_from_a_corrupt_leader().counts
    assert counts["value changed"]
    assert counts["restored"]


def test_the_simulation_detects_a_backup_with_a_corrupt_value(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    FAULTS["corruption spreads"][1](monkeypatch)
    with pytest.raises(SeedFailed, match="differs from its checksum"):
        archive_from_a_corrupt_leader()
