"""A graceful stop does not wait for a majority that is gone."""

from __future__ import annotations

import errno

from tests.simulation.simulator.script import Script


def test_a_leader_without_a_majority_stops_within_a_second() -> None:
    with Script() as script:
        leader = script.leader
        script.put(leader, b"k")
        script.isolate(leader)
        begun = script.world.scheduler.now
        leader.stop()
        script.until_exactly(lambda: not leader.running)
        assert script.world.scheduler.now - begun < 1
        leader.start()


def test_a_leader_transfers_leadership_before_a_graceful_shutdown() -> None:
    with Script() as script:
        leader = script.leader
        script.put(leader, b"k")
        leader.stop()
        script.until_exactly(lambda: not leader.running)
        successor = script.world.leader()
        assert successor is not None
        assert successor is not leader
        leader.start()


def test_closing_a_member_during_a_raft_snapshot_install_causes_no_busy_loop() -> None:
    """Who waited for the snapshot went round in circles, taking a whole processor."""
    with Script(snapshot_count=5, snapshot_catchup=0) as script:
        behind = script.followers[0]
        script.isolate(behind)
        for _ in range(30):
            script.put(script.leader, b"k")
        script.reconnect()
        script.until_exactly(lambda: behind.node.driver.installing)
        behind.loop.run(behind.node.close)
        script.run(1.0)
        behind.crash()
        behind.start()


def test_graceful_shutdown_finishes_although_the_final_store_commit_fails_with_enospc() -> None:
    with Script() as script:
        member = script.followers[0]
        script.put(member, b"k")
        member.disk.error = errno.ENOSPC, ("store",)
        member.stop()
        script.until(lambda: not member.running)
        assert member.disk.failed


def test_graceful_shutdown_finishes_although_closing_the_wal_fails_with_an_io_error() -> None:
    with Script() as script:
        member = script.followers[0]
        script.put(member, b"k")
        script.run(0.5)
        member.disk.error = errno.EIO, ("write",)
        member.stop()
        script.until(lambda: not member.running)
        assert member.disk.failed


def test_the_simulation_restarts_a_member_that_hits_a_disk_error_after_faults_are_healed() -> None:
    with Script() as script:
        member = script.followers[0]
        script.world.faults.heal()
        member.disk.error = errno.EIO, ("sync", "write")
        script.put(script.leader, b"k")
        script.until_exactly(lambda: not member.running)
        member.disk.error = None
        script.until(lambda: member.serving)
