"""Bulk work leaves the log its turns at the disk, and the leader its lead."""

import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from pykvd.common.pacing import SLICE_BYTES_MIN
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import methods, wait_until
from tests.integration.bandwidth.jobs import FLAGS, JOBS, Site, defragment, putting
from tests.integration.cluster.cluster import clustered

pytestmark = pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler (cc)")

MEGABYTES = 24
RATE = 10e6
#: The log never finds more bytes ahead of it.
BURST_BYTES = 4 << 20


@pytest.fixture
def site():
    # With this timeout a busy machine causes no election.
    with (
        clustered(flags=(*FLAGS, "--election-timeout=2000")) as cluster,
        closing(Site(cluster, [sys.executable, "-m", "pykvctl"], RATE)) as site,
    ):
        site.fill(MEGABYTES)
        yield site


def run(site, work, rate=RATE, **load):
    leader = site.cluster.leader()
    term = leader.call(methods.STATUS).raftTerm
    site.throttle(rate)
    with putting(leader, **load):
        work()
    site.settle()
    assert leader.call(methods.STATUS).raftTerm == term
    assert max(each.state.burst for each in site.disks.values()) < BURST_BYTES


@pytest.mark.in_ci("catch-up", "compact")
@pytest.mark.parametrize("job", JOBS)
def test_bulk_maintenance_jobs_spread_their_disk_writes_over_small_chunks(site, job):
    run(site, JOBS[job](site))


@pytest.mark.long
@pytest.mark.parametrize("job", ["defragment", "save"])
def test_defrag_and_snapshot_save_keep_writing_large_chunks_when_fsync_latency_varies(site, job):
    work, disk = JOBS[job](site), site.disks[site.cluster.leader()]
    disk.state.varies = True
    site.throttle(200e6)
    work()
    written, syncs = disk.state.written, disk.state.syncs
    assert written > MEGABYTES * 1e6 / 2
    assert written / syncs > 2 * SLICE_BYTES_MIN


@pytest.mark.long
def test_commits_buffered_during_defrag_are_paced(site):
    site.restart("--quota-backend-bytes=0")
    run(site, defragment(site), rate=RATE / 2, size=50_000)


@pytest.mark.long
def test_the_leader_keeps_leading_during_defrag_on_a_very_slow_disk(site):
    run(site, defragment(site), rate=RATE / 12)


@pytest.mark.long
def test_a_leader_whose_disk_hangs_during_defrag_loses_leadership(site):
    leader, others = site.cluster.leader(), site.cluster.followers()
    disk = site.disks[leader]
    site.throttle(RATE / 10)
    with ThreadPoolExecutor() as pool:
        job = pool.submit(defragment(site))
        wait_until(lambda: disk.state.written > 1 << 20, "the job to begin")
        disk.state.hangs = True
        try:
            others[0].call(methods.PUT, rpc.PutRequest(key=b"k"))
            site.cluster.leader(among=others)
        finally:
            disk.state.hangs = disk.state.rate = 0
        job.result()
    assert "a write to its disk does not finish" in leader.log_text()
