"""Patroni's driver for `etcd:`: PostgreSQL members agree on a leader in the v2 API."""

import subprocess
import sys

import pytest

from tests.harness import PYKVD, running

pytest.importorskip("patroni", reason="patroni is not installed")

#: In a process of its own, for the driver changes how urllib3 connects.
STORY = """
import json, sys, time
from patroni.dcs import get_dcs

def member(name):
    place = {"etcd": {"hosts": sys.argv[1]}, "scope": "demo", "namespace": "/service/", "ttl": 2}
    return get_dcs(place | {"name": name, "loop_wait": 1, "retry_timeout": 3})

one, two = member("pg1"), member("pg2")
assert one.initialize(create_new=True) and not two.initialize(create_new=True)
assert one.initialize(create_new=False, sysid="7722")
assert one.set_config_value(json.dumps({"ttl": 2}))
for each in (one, two):
    assert each.touch_member({"conn_url": "postgres://127.0.0.1", "state": "running"})
assert one.attempt_to_acquire_leader() and not two.attempt_to_acquire_leader()

cluster = two.get_cluster()
assert (cluster.leader.name, cluster.initialize) == ("pg1", "7722")
assert cluster.config.data == {"ttl": 2}
assert sorted(each.name for each in cluster.members) == ["pg1", "pg2"]
assert one.update_leader(cluster, 100, None, None)
assert not two.update_leader(cluster, 100, None, None)

# The first member is silent, and the second one is told when its key ends.
began = time.monotonic()
while not two.attempt_to_acquire_leader():
    two.watch(two.get_cluster().leader.version if two.get_cluster().leader else None, 5)
    assert time.monotonic() - began < 30
assert time.monotonic() - began > 1
assert two.get_cluster().leader.name == "pg2"
assert two.manual_failover("pg2", "pg1") and two.get_cluster().failover.candidate == "pg1"
assert two.delete_leader(two.get_cluster().leader)
assert one.attempt_to_acquire_leader()
assert one.delete_cluster() and one.get_cluster().is_unlocked()
"""


def test_two_patroni_nodes_elect_a_leader_through_the_v2_api() -> None:
    with running(PYKVD, ["--enable-v2"]) as server:
        place = f"127.0.0.1:{server.client_port}"
        done = subprocess.run(
            [sys.executable, "-c", STORY, place], capture_output=True, text=True, check=False
        )
    assert done.returncode == 0, done.stderr
