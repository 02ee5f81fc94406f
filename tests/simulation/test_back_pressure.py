"""One connection for everything, on disks and links that are slow or become so."""

from __future__ import annotations

from itertools import product

import pytest

from pykvd.cluster.node.write import backlog
from pykvd.cluster.node.write.entry_limit import ENTRY_COST_MIN
from pykvd.common.etcd.methods import RANGE
from pykvd.net.transport.budget import MemoryBudget
from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.disk import Disk
from tests.simulation.simulator.speeds import cluster, set_speed
from tests.simulation.simulator.wired import TTL, Chores, Wire, listen

SIZE = 100_000
#: Seconds of a sync and of a round trip.
SPEEDS = list(product((0.002, 0.02, 0.2), (0.001, 0.03)))
FAST, SLOW = SPEEDS[0], SPEEDS[-1]


def burst(script, wire, process, puts):
    """Send the Puts at once; returns the entries that they took."""
    first, answers = process.node.committer.index, []
    for _ in range(puts):
        wire.put(b"bulk", SIZE, answers.append)
    script.until(lambda: len(answers) == puts or wire.errors)
    return process.node.committer.index - first


def finish(script, wire, chores):
    chores.stopped = True
    script.until(lambda: chores.done or wire.errors)
    assert wire.errors == []
    assert set(chores.ttls) == {TTL}


def begin(script, role):
    process = script.leader if role == "leader" else script.followers[0]
    wire = Wire(process, listen(process))
    chores = Chores(wire, process)
    script.until(lambda: chores.ttls)
    return process, wire, chores


def cases(*every, short):
    marks = [pytest.mark.long]
    return [pytest.param(*each, marks=[] if each == short else marks) for each in product(*every)]


@pytest.mark.parametrize(
    ("speed", "role"), cases(SPEEDS, ("leader", "follower"), short=(SLOW, "leader")), ids=str
)
def test_a_write_burst_keeps_renewal_get_and_put_latency_on_its_connection_bounded(speed, role):
    with cluster(speed) as script:
        process, wire, chores = begin(script, role)
        entries = burst(script, wire, process, 400)
        finish(script, wire, chores)
    assert max(chores.seconds["renewal"]) < 0.1 + 2 * speed[1]
    assert max(chores.seconds["put"] + chores.seconds["get"]) < 1.0 + 12 * speed[0]
    if speed[0] == SLOW[0]:
        assert entries <= 25


@pytest.mark.long
def test_a_write_burst_is_batched_into_few_entries_on_a_disk_with_erratic_sync_times(monkeypatch):
    with cluster(FAST) as script:
        process, wire, chores = begin(script, "leader")
        monkeypatch.setattr(Disk, "sync_seconds", lambda disk: disk.rng.choice((0.002, 0.2)))
        assert burst(script, wire, process, 400) <= 50
        finish(script, wire, chores)


def test_a_read_overtakes_bulk_writes_queued_in_the_client():
    with cluster(FAST) as script:
        wire = Wire(script.leader, listen(script.leader))
        wire.bandwidth = 5e6  # so no write waits in the server
        for _ in range(150):
            wire.put(b"bulk", SIZE)
        waiting = []
        wire.call(RANGE.path, rpc.RangeRequest(key=b"a"), lambda _: waiting.append(wire.pending))
        script.until(lambda: waiting)
    assert waiting[0] > 50


@pytest.mark.long
@pytest.mark.parametrize("later", [(0.2, 0.001), (0.002, 0.03), SLOW], ids=str)
def test_the_write_batch_size_limit_grows_on_a_slow_disk_or_link_and_shrinks_on_recovery(later):
    with cluster(FAST) as script:
        process, wire, chores = begin(script, "follower")

        def is_large():
            return process.node.writes.proposals._limit.cost > 4 * ENTRY_COST_MIN

        for speed, seconds in ((FAST, 0.2), (later, 1.2 + 18 * later[0]), (FAST, 0.0)):
            set_speed(script, speed)
            end = script.world.scheduler.now + seconds
            # The load never pauses, so no small entry shows the change.
            while script.world.scheduler.now < end or (speed is FAST and is_large()):
                assert script.world.scheduler.now < end + 5.0
                for _ in range(150 - wire.pending):
                    wire.put(b"bulk", SIZE)
                script.run(0.05)
            assert is_large() == (speed is later)
        finish(script, wire, chores)


@pytest.mark.long
@pytest.mark.parametrize("bandwidth", [2e6, 30e6])
def test_bulk_writes_at_all_members_keep_a_quiet_clients_put_latency_bounded(bandwidth):
    with cluster(FAST, bandwidth) as script:
        servers = {each: listen(each) for each in script.members}
        wires = [Wire(each, server) for each, server in servers.items()]
        quiet = Wire(script.leader, servers[script.leader], port=2)
        chores = Chores(quiet, script.leader)
        for _ in range(60 if bandwidth > 1e7 else 300):
            for wire in wires:
                for _ in range(50 - wire.pending):
                    wire.put(b"bulk", SIZE)
            script.run(0.05)
        finish(script, quiet, chores)
    assert not any(wire.errors for wire in wires)
    assert max(chores.seconds["put"]) < 25 * ENTRY_COST_MIN / bandwidth


@pytest.mark.long
def test_bulk_writes_over_many_connections_beyond_the_memory_budget_all_succeed(monkeypatch):
    monkeypatch.setattr(backlog, "REFUSE_ABOVE", 16 << 20)
    with cluster(SLOW) as script:
        server = listen(script.leader)
        server.budget = MemoryBudget(16 << 20)
        wires = [Wire(script.leader, server, port) for port in range(20)]
        for wire in wires * 50:
            wire.put(b"bulk", SIZE)
        script.until(lambda: not any(wire.pending for wire in wires))
    assert not any(wire.errors for wire in wires)
