"""Real processes elect on evidence: their election timeout is longer than these tests wait."""

from __future__ import annotations

import subprocess
import sys
import time

import pytest

from pykvd.client import Client
from pykvd.cluster.peer import PeerLimits
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered

PATIENCE = 30.0


@pytest.fixture
def cluster():
    with clustered(flags=["--election-timeout=50000"]) as made:
        made.start()
        yield made


def test_clients_fail_over_from_a_killed_leader_before_the_election_timeout(cluster):
    leader = cluster.leader()
    endpoints = [each.endpoint for each in (leader, *cluster.followers())]
    with Client(endpoints, timeout=PATIENCE) as client:
        client.put("key", "before")
        leader.kill()
        assert client.get("key").value == b"before"
        flags = [f"--endpoints={','.join(endpoints)}", f"--command-timeout={PATIENCE}s"]
        subprocess.run([sys.executable, "-m", "pykvctl", *flags, "put", "key", "after"], check=True)
        assert client.get("key").value == b"after"


def test_a_leader_paused_for_less_than_the_election_timeout_stays_leader(cluster):
    leader, limits = cluster.leader(), PeerLimits()
    leader.pause()
    time.sleep(1.5 * (limits.keepalive_interval + limits.keepalive_timeout))
    leader.resume()
    with Client(leader.endpoint, timeout=PATIENCE) as client:
        client.put("key", "after")
    assert cluster.leader() is leader


def test_two_of_three_members_restarted_elect_a_leader_and_log_their_peer_connections(cluster):
    for member in cluster:
        member.kill()
    majority = [cluster["n1"], cluster["n3"]]
    for member in majority:
        member.spawn()
    wait_until(lambda: cluster.find_leader(majority) is not None, "a leader", PATIENCE)
    for member in majority:
        assert "established TCP streaming connection with remote peer" in member.messages()
