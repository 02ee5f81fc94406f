"""0.12.0 raises CORRUPT for leases' TTLs and password hashes; an upgrade ends that (ADR 8)."""

from urllib.request import urlopen

import pytest

import pykvd
from pykvd.doctor.samples import Samples
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, wait_until
from tests.harness.methods import ALARM, GRANT
from tests.harness.releases import released
from tests.harness.table_changes import lengthen_leases, salt_passwords
from tests.integration.cluster.cluster import clustered

pytestmark = pytest.mark.interop


@pytest.fixture
def cluster(tmp_path):
    """Stopped members of 0.12.0. n1 is their leader, and n3 has another TTL and password hash."""
    release = released("0.12.0", tmp_path)
    with clustered() as cluster:
        for member in cluster:
            member.kind = release
            member.flags += (f"--leader-priority={int(member.name == 'n1')}", "--bcrypt-cost=4")
        cluster.start()
        with pykvd.Client(cluster["n3"].endpoint, timeout=60) as client:
            client.auth.add_user("bob", "password")
        cluster["n3"].call(GRANT, rpc.LeaseGrantRequest(TTL=3600))
        for member in cluster:
            member.stop()
        lengthen_leases(cluster["n3"].data)
        salt_passwords(cluster["n3"].data)
        yield cluster


def alarms(member):
    return [each.alarm for each in member.call(ALARM, rpc.AlarmRequest()).alarms]


def comparisons(leader, outcome):
    with urlopen(f"{leader.url}/metrics", timeout=60) as page:
        samples = Samples(page.read().decode()).each("pykvd_consistency_checks_total")
    return sum(n for labels, n in samples if labels == {"check": "tables", "outcome": outcome})


def upgrade(member):
    member.stop()
    member.kind = PYKVD
    member.start()


def assert_healthy(leader, outcome="equal"):
    wait_until(lambda: comparisons(leader, outcome), "a comparison", 120, pause=0.2)
    assert not comparisons(leader, "different")
    assert alarms(leader) == []
    with pykvd.Client(leader.endpoint, timeout=60) as client:
        client.put("key", "value")


@pytest.mark.parametrize(("upgraded", "outcome"), [("n3", "skipped"), ("n1", "equal")])
def test_a_leader_raises_no_alarm_for_a_healthy_member_of_the_other_release(
    cluster, upgraded, outcome
):
    cluster[upgraded].kind = PYKVD
    cluster["n1"].spawn()
    cluster["n3"].start()
    cluster["n1"].wait_ready()
    assert_healthy(cluster["n1"], outcome)


def test_a_cluster_with_the_false_alarm_leaves_it_by_a_rolling_upgrade_and_one_disarm(cluster):
    cluster.start()
    leader = cluster["n1"]
    wait_until(lambda: alarms(leader) == [rpc.CORRUPT], "the false alarm", 120, pause=0.2)
    for name in ("n3", "n2", "n1"):
        upgrade(cluster[name])
    leader.call(ALARM, rpc.AlarmRequest(action="DEACTIVATE", alarm=rpc.CORRUPT))
    assert_healthy(leader)
