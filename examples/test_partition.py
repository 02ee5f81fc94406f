"""What an application sees when etcd is partitioned, down or slow: `pytest test_partition.py`."""

import pytest

import pykvd
from pykvd.client import DeadlineExceeded, Unavailable


def test_a_lost_leader_is_replaced(pykvd_cluster: pykvd.BackgroundCluster) -> None:
    with pykvd_cluster.client() as client:
        client.put("k", "v")
        leader = pykvd_cluster.leader()
        leader.kill()
        assert pykvd_cluster.leader() is not leader
        assert client.get_text("k") == "v"
        leader.start()


def test_a_server_that_hangs(pykvd_cluster: pykvd.BackgroundCluster) -> None:
    member = pykvd_cluster[0]
    with member.client() as client:
        member.pause()
        with pytest.raises((DeadlineExceeded, Unavailable)):
            client.get("k", timeout=0.2)
        member.resume()
        assert client.get("k") is None


@pytest.mark.pykvd(members=3)
def test_a_minority_cannot_write(pykvd_cluster: pykvd.BackgroundCluster) -> None:
    lonely = pykvd_cluster.leader()
    others = [member for member in pykvd_cluster if member is not lonely]
    pykvd_cluster.partition([lonely], others)
    with lonely.client() as client, pytest.raises((DeadlineExceeded, Unavailable)):
        client.put("k", "v", timeout=0.2)
    leader = pykvd_cluster.leader(other_than=lonely)
    leader.client().put("k", "of the majority")
    pykvd_cluster.heal()
