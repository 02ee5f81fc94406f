"""A cluster that 0.6.0 has migrated, and whose members differ, is equal after the upgrade.

At the end of a migration 0.6.0 stored the leases of `put(ttl=)` as ordinary ones. Members that were
restarted then kept such a lease when its key went, and the others ended it.
"""

import pytest

from pykvd.client import LeaseNotFound
from pykvd.common.etcd.methods import MIGRATION_FILL
from pykvd.common.levels import HIGHEST
from pykvd.pb.migration_pb2 import Changes, FillRequest, FillResponse
from tests.harness import PYKVD, wait_until
from tests.harness.methods import Method
from tests.integration.cluster.cluster import clustered
from tests.integration.releases.mixed import connect, level, replace

TTL = 3600
FILL = Method(MIGRATION_FILL, FillRequest, FillResponse)


def migrate(client, member, leases):
    """What `migrate-from` sends for leases that the source has renewed."""
    fields = {"session": 1, "revision": client.range("any").revision}
    grants = Changes(grants=[{"ID": each, "TTL": TTL} for each in leases]).SerializeToString()
    for action, data in (("BEGIN", b""), ("REPEAT", grants), ("FINISH", b"")):
        member.call(FILL, FillRequest(action=action, data=data, **fields))


def leases(cluster):
    cluster.wait_equal()
    found = []
    for member in cluster:
        with connect(member) as client:
            found.append(sorted(client.leases()))
    return found


def lead(cluster, member):
    with connect(cluster.leader()) as client:
        client.maintenance.move_leader(member.id)
    wait_until(lambda: cluster.leader() is member, "the new leader")


@pytest.mark.long
@pytest.mark.parametrize("old", ["0.6.0"], indirect=True)
def test_members_whose_leases_diverged_in_a_0_6_0_migration_agree_after_the_upgrade(old):
    with clustered() as cluster, connect(cluster["n1"]) as client:
        for member in cluster:
            member.kind = old
        cluster.start()
        wait_until(lambda: all(level(each) == 4 for each in cluster), "level 4")
        lead(cluster, cluster["n1"])
        for key in ("gone", "later"):
            client.put(key, "old", ttl=TTL)
        gone, later = (client.get(key).lease for key in ("gone", "later"))
        ordinary = client.lease(TTL).id
        migrate(client, cluster["n1"], [gone, later])
        replace(cluster["n3"], old)
        client.put("gone", "new")
        both = sorted([later, ordinary])
        assert leases(cluster) == [both, both, sorted([*both, gone])]

        # Its last checkpoint makes n1 store what it has in memory.
        for member in cluster:
            assert member.stop() == 0
            member.kind = PYKVD
        cluster.start()
        wait_until(lambda: all(level(each) == HIGHEST for each in cluster), "the level")

        assert leases(cluster) == [both] * 3
        with pytest.raises(LeaseNotFound):
            client.put("gone", "old", lease=gone)
        replace(cluster["n3"], PYKVD)
        client.put("later", "new")
        assert leases(cluster) == [[ordinary]] * 3
        assert client.maintenance.alarms() == []
