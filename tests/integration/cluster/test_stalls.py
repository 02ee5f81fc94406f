"""Real members go on through broken connections, and while their disk stands still."""

import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.servers import fresh_cluster
from benchmarks.slowness import Links
from pykvd.client import Client
from tests.harness import wait_until
from tests.integration.cluster.cluster import Cluster


@pytest.fixture
def relayed():
    """No test waits for as long as this cluster's election and request timeouts."""
    links, flags = Links(), ["--election-timeout=50000"]
    with fresh_cluster("pykvd", 3, flags, relayed=True) as cluster, links.relaying(cluster.relays):
        cluster.start()
        yield cluster, links
        for member in cluster:  # or they dial the relays while those close
            member.kill()


def test_writes_forwarded_to_the_leader_over_a_breaking_connection_are_applied_exactly_once(
    relayed,
):
    cluster, links = relayed
    leader, follower, _ = cluster.leader_first()
    pieces = iter(range(1, 10**6))
    links.is_broken = lambda _, target: target == leader.peer_port and next(pieces) % 25 == 0
    with Client(follower.url, timeout=30) as client, ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: client.put("key", ""), range(100)))
        assert client.get("key").version == 100
    assert next(pieces) > 100


def test_a_killed_leader_behind_a_tcp_relay_is_replaced_before_the_election_timeout(relayed):
    cluster, _ = relayed
    leader, follower, _ = cluster.leader_first()
    leader.kill()
    with Client(follower.url, timeout=30) as client:
        assert client.get("key") is None


@pytest.fixture
def disk(tmp_path):
    image, folder = tmp_path / "image", tmp_path / "disk"
    folder.mkdir()
    script = f"truncate -s 300M {image} && mkfs.ext4 -q {image} && mount -o loop {image} {folder}"
    if os.geteuid() or subprocess.run(["sh", "-c", script], check=False).returncode:
        pytest.skip("a file system to freeze needs root and a loop device")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


@pytest.mark.long
def test_a_lone_member_reads_and_renews_while_its_file_system_is_frozen(disk, request):
    cluster = Cluster(disk.parent, ["n1"], [f"--data-dir={disk}/data"])
    request.addfinalizer(cluster["n1"].kill)
    cluster.start()
    with (
        Client(cluster["n1"].url) as client,
        client.lease(3) as lease,
        ThreadPoolExecutor() as pool,
    ):
        client.put("key", "stored", lease=lease)
        client.maintenance.defragment()  # the value is now read from the file
        subprocess.run(["fsfreeze", "--freeze", disk], check=True)
        try:
            writing, end = pool.submit(client.put, "other", ""), time.monotonic() + 5
            while time.monotonic() < end:
                assert client.get("key").value == b"stored"
            assert not writing.done()
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", disk], check=True)
        wait_until(lambda: client.get("other"), "the write")
        assert client.get("key")
