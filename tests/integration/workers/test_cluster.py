"""Workers of members in a cluster, whose state others may have changed."""

from __future__ import annotations

import os

import pytest

from pykvd.client import Client
from tests.harness import wait_until
from tests.integration.cluster.cluster import QUICK, clustered

#: A member that lacks more of the log than this gets the whole store.
LOG_MB = 128


def test_reads_through_each_members_worker_process_see_the_latest_write() -> None:
    with clustered(flags=(*QUICK, "--workers=1")) as cluster:
        cluster.start()
        clients = [Client(member.endpoint) for member in cluster]
        for number in range(10):
            for writer in clients:
                writer.put("k", f"{number}")
                assert {reader.get("k").value for reader in clients} == {b"%d" % number}
        for client in clients:
            client.close()


@pytest.mark.long
def test_a_workers_cache_is_invalidated_when_its_member_installs_a_snapshot() -> None:
    """A member sleeps while the key changes that its worker has a copy of, and gets a snapshot."""
    flags = (*QUICK, "--workers=1", "--snapshot-count=10", "--snapshot-catchup-entries=5")
    with clustered(flags=flags) as cluster:
        cluster.start()
        sleeper, leader = cluster.followers()[0], cluster.leader()
        with Client(sleeper.endpoint) as reader, Client(leader.endpoint) as writer:
            writer.put("k", "old")
            assert [reader.get("k").value for _ in range(2)] == [b"old"] * 2
            sleeper.pause()
            for number in range(LOG_MB + 50):
                writer.put("filling", os.urandom(1 << 20))
                if number == 30:  # beyond what is already in flight to the sleeper
                    writer.put("k", "new")
            sleeper.resume()
            wait_until(lambda: "installed a snapshot" in sleeper.messages(), "the snapshot")
            assert reader.get("k").value == b"new"
