"""Members with different minimum TTLs store the TTL that a lease's holder was told."""

from urllib.request import Request, urlopen

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD
from tests.harness.methods import GRANT, LEASES, TIME_TO_LIVE
from tests.harness.releases import released
from tests.integration.cluster.cluster import clustered

#: The flags of members whose minimum TTL is 60 s and 75 s. They keep all writes in the log.
LOWER = ("--election-timeout=40000", "--backend-batch-interval=1h", "--enable-v2")
HIGHER = ("--election-timeout=50000", "--backend-batch-interval=1h", "--enable-v2")


def granted_ttls(member):
    leases = member.call(LEASES).leases
    requests = (rpc.LeaseTimeToLiveRequest(ID=each.ID) for each in leases)
    return [member.call(TIME_TO_LIVE, each).grantedTTL for each in requests]


def restart(member, kind, flags):
    member.kill()
    member.kind = kind
    member.flags = flags
    member.start()


@pytest.mark.parametrize(("before", "after", "ttl"), [(HIGHER, LOWER, 75), (LOWER, HIGHER, 60)])
def test_each_way_to_a_lease_keeps_its_ttl_when_the_log_is_replayed_under_other_flags(
    before, after, ttl
):
    with clustered(["n1"], flags=before) as cluster:
        (member,) = cluster
        member.start()
        with pykvd.Client(member.endpoint, timeout=60) as client:
            assert ttl == member.call(GRANT, rpc.LeaseGrantRequest(TTL=1)).TTL
            assert client.lease(1).ttl == ttl
            client.put("key", "value", ttl=1)
        urlopen(Request(f"{member.url}/v2/keys/key", b"ttl=59", method="PUT"), timeout=60).close()
        restart(member, PYKVD, after)
        assert granted_ttls(member) == [ttl] * 4


def test_a_grant_in_the_log_of_0_12_0_is_replayed_without_shortening_it(tmp_path):
    old = released("0.12.0", tmp_path)
    with clustered(["n1"], flags=HIGHER) as cluster:
        (member,) = cluster
        member.kind = old
        member.start()
        assert member.call(GRANT, rpc.LeaseGrantRequest(ID=1, TTL=1)).TTL == 75
        restart(member, PYKVD, HIGHER)
        assert granted_ttls(member) == [75]
