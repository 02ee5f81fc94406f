"""Every method at a leader and at a follower. The compiled build has faults of its own there."""

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Failure, methods
from tests.integration.auth.accounts import FLAGS, as_ann, as_root, enable_auth
from tests.integration.auth.rpc_table import ROWS, VOTE
from tests.integration.cluster.cluster import QUICK, clustered

#: These end all tokens.
LEFT_OUT = {methods.AUTH_ENABLE.path, methods.AUTH_DISABLE.path}
KEYS = 3000


@pytest.mark.quick
def test_calling_every_rpc_on_leader_and_follower_gets_responses_and_logs_nothing_unexpected():
    with clustered(flags=(*QUICK, *FLAGS, f"--max-txn-ops={KEYS}")) as cluster:
        cluster.start()
        members = cluster.followers()[0], cluster.leader()
        for member in members:
            with Client(member.endpoint) as client:
                call_long_ones(client)
                call_all(client, ())
        with Client(members[0].endpoint) as client:
            enable_auth(client)
        for member in members:
            with Client(member.endpoint) as client:
                ann = as_ann(client)
                assert [row.act(client, ann) for row in ROWS] == [row.expected for row in ROWS]
        for member in members:
            with Client(member.endpoint) as client:
                call_all(client, as_root(client))
        with Client(members[0].endpoint) as client:
            client.call(methods.AUTH_DISABLE, None, as_root(client))
        assert [member.stop() for member in cluster] == [0, 0, 0]


def call_all(client, who):
    for row in ROWS:
        if row.path not in LEFT_OUT:
            client.call(methods.PUT, rpc.PutRequest(key=VOTE + b"/1"), who)
            outcome = row.act(client, who) or Failure("OK", "")
            assert outcome.code not in {"INTERNAL", "UNIMPLEMENTED"}, (row.path, outcome)
            assert "internal error" not in outcome.text, row.path
            client.call(methods.DELETE, rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"), who)
            off = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, alarm=rpc.NOSPACE)
            client.call(methods.ALARM, off, who)


def call_long_ones(client):
    """Requests that run as tasks or in slices."""
    lease = client.call(methods.GRANT, rpc.LeaseGrantRequest(TTL=600)).ID
    puts = [rpc.PutRequest(key=b"k%d" % n, value=bytes(100), lease=lease) for n in range(KEYS)]
    client.call(methods.TXN, rpc.TxnRequest(success=[rpc.RequestOp(request_put=p) for p in puts]))
    everything = rpc.RangeRequest(key=b"k", range_end=b"l", sort_target=rpc.RangeRequest.VALUE)
    assert len(client.call(methods.RANGE, everything).kvs) == KEYS
    reading = rpc.TxnRequest(success=[rpc.RequestOp(request_range=everything)])
    assert client.call(methods.TXN, reading).responses[0].response_range.count == KEYS
    asking = rpc.LeaseTimeToLiveRequest(ID=lease, keys=True)
    assert len(client.call(methods.TIME_TO_LIVE, asking).keys) == KEYS
    client.call(methods.REVOKE, rpc.LeaseRevokeRequest(ID=lease))
    assert client.call(methods.TIME_TO_LIVE, asking).TTL == -1
