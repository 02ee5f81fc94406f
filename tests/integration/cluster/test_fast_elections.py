"""Real processes elect on evidence: their election timeout is longer than these tests wait."""

from __future__ import annotations

import subprocess
import sys

import pytest

from pykvd.client import Client
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered

PATIENCE = 30.0


@pytest.fixture
def cluster():
    with clustered(flags=["--election-timeout=50000"]) as made:
        made.start()
        yield made


def test_clients_of_a_killed_leader_go_on(cluster):
    leader = cluster.leader()
    endpoints = [each.endpoint for each in (leader, *cluster.followers())]
    with Client(endpoints, timeout=PATIENCE) as client:
        client.put("key", "before")
        leader.kill()
        assert client.get("key").value == b"before"
        flags = [f"--endpoints={','.join(endpoints)}", f"--command-timeout={PATIENCE}s"]
        subprocess.run([sys.executable, "-m", "pykvctl", *flags, "put", "key", "after"], check=True)
        assert client.get("key").value == b"after"


def test_a_restarted_majority_elects_and_logs_its_connections(cluster):
    for member in cluster:
        member.kill()
    majority = [cluster["n1"], cluster["n3"]]
    for member in majority:
        member.spawn()
    wait_until(lambda: cluster.find_leader(majority) is not None, "a leader", PATIENCE)
    for member in majority:
        assert "established TCP streaming connection with remote peer" in member.messages()
