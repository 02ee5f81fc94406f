"""A read of several steps, during which a snapshot replaces the store."""

from pykvd.pb import rpc_pb2 as rpc
from tests.simulation.simulator.script import Script

KEYS = [b"k%d" % each for each in range(8)]


def all_keys(**options):
    return rpc.RangeRequest(key=b"k", range_end=b"l", serializable=True, **options)


def read_during_a_snapshot(method, read, callers, head_start=0.0):
    """Leaving the script compares each answer with the model."""
    plan = {"snapshot_count": 5, "snapshot_catchup": 0, "spare_log_bytes": 0}
    with Script(page=1, step_seconds=0.01, pauses=0.5, patience=(30.0,), **plan) as script:
        leader, behind = script.leader, script.followers[0]
        for key in KEYS:
            script.put(behind, key)
        script.isolate(behind)
        script.compact(leader, max(script.put(leader, key) for key in 2 * KEYS))
        script.run(5.0)
        reads = []

        def waiting():
            return sum(each.returned > script.world.scheduler.now for each in reads)

        def keep_reading():
            reads.extend(script.ask(behind, method, read) for _ in range(callers - waiting()))
            return behind.installed_at

        if head_start:
            keep_reading()
            script.run(head_start)
        script.reconnect()
        script.until_exactly(keep_reading)
        assert behind.installed_at
        script.until(lambda: not waiting())
    return reads
