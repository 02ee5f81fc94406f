"""A write whose envelope is wrong is refused before it reaches the log."""

import pytest

from pykvd.common.etcd.errors import Code, Failure
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.levels import release_of
from tests.unit.api.v3.envelopes import TAKE, log_index
from tests.unit.api.v3.secured import OK, secured, verdict

PUT, DELETE = rpc.PutRequest(key=b"k", value=b"1"), rpc.DeleteRangeRequest(key=b"k")


def leases(count):
    return {"leases": [{"ID": number + 1, "TTL": 60} for number in range(count)]}


#: Method, request, fields of the envelope, and a part of the refusal.
WRONG = [
    *(("Put", PUT, {"writer": bytes(size)}, "must have 16 bytes") for size in (0, 15, 17)),
    ("DeleteRange", DELETE, {"increment": True}, "only a Put can increment"),
    ("Txn", rpc.TxnRequest(success=[TAKE]), {"increment": True}, "only a Put can increment"),
    ("Put", PUT, {"spare_room": True}, "only a Txn can use the spare room"),
    ("Put", PUT, leases(2049), Failure.TOO_MANY_OPS.text),
    ("Put", PUT, {"leases": [{"ID": 1, "TTL": 60}, {"TTL": 60}]}, "each needs an ID"),
    ("DeleteRange", DELETE, leases(1), "only a Put or a Txn can bring leases"),
    ("LeaseGrant", rpc.LeaseGrantRequest(TTL=60), leases(1), "only a Put or a Txn can bring"),
    *(
        ("Txn", rpc.TxnRequest(success=[TAKE]), fields, "picks have ended")
        for fields in ({"pick": "BY_KEY"}, {"deletions": 1}, {"refuse_holders": True})
    ),
]


async def test_invalid_extended_write_rpcs_are_refused_before_reaching_the_raft_log(
    tmp_path,
):
    async with secured(tmp_path) as member:
        before = await log_index(member)
        for method, request, fields, text in WRONG:
            answer = await member.write("root", f"Writes.{method}", request, **fields)
            assert text in verdict(answer), (method, request)
        assert await log_index(member) == before
        assert verdict(await member.write("root", "Writes.Put", PUT, **leases(2048))) == OK
        pick = await member.write("root", "Writes.Txn", rpc.TxnRequest(), pick="BY_KEY")
        assert pick.code == Code.UNIMPLEMENTED


@pytest.mark.parametrize("epoch", [0, 1])
async def test_extended_write_rpcs_return_unimplemented_below_cluster_feature_level_4(
    tmp_path, epoch
):
    with release_of(3):
        async with secured(tmp_path) as member:
            before = await log_index(member)
            answer = await member.write("root", "Writes.Put", PUT, epoch=epoch)
            assert (answer.code, await log_index(member)) == (Code.UNIMPLEMENTED, before)
