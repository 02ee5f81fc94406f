"""A write whose envelope is wrong is refused before it reaches the log."""

import pytest

from pykvd.common.etcd.errors import Code, Failure
from pykvd.pb import auth_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.levels import release_of
from tests.unit.api.v3.envelopes import IS_FREE, READ, TAKE, log_index
from tests.unit.api.v3.secured import DENIED, EVERYTHING, OK, all_but, secured, verdict

PUT, DELETE = rpc.PutRequest(key=b"k", value=b"1"), rpc.DeleteRangeRequest(key=b"k")
CLAIM = {"request_put": {"key": b"c/"}}
NO_TEMPLATE = "pick needs a known order, and a Txn of the form"


def pick(*success, order="BY_KEY", **more):
    return "Txn", rpc.TxnRequest(success=success, **more), {"pick": order}


def finishing(*deletions, template=(READ, CLAIM), guards=()):
    request = rpc.TxnRequest(compare=[IS_FREE, *guards], success=[*template, *deletions])
    return "Txn", request, {"pick": "BY_KEY", "deletions": len(deletions)}


def deletion(key):
    return {"request_delete_range": {"key": key}}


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
    ("Put", *pick(TAKE)[1:], NO_TEMPLATE),
    (*pick(TAKE, order=3), NO_TEMPLATE),
    (*pick(), NO_TEMPLATE),
    (*pick(*[READ] * 4, TAKE), NO_TEMPLATE),
    (*pick(TAKE, failure=[READ]), NO_TEMPLATE),
    (*pick({"request_txn": {}}), NO_TEMPLATE),
    (*pick({"request_delete_range": {"key": b"q/", "range_end": b"r"}}), NO_TEMPLATE),
    (*pick({"request_range": {"key": b"q/", "revision": 1}}, TAKE), NO_TEMPLATE),
    (*pick({"request_range": {"key": b"q/", "keys_only": True}}, TAKE), NO_TEMPLATE),
    (*pick(TAKE, compare=[IS_FREE, IS_FREE]), NO_TEMPLATE),
    (*pick(TAKE, compare=[IS_FREE | {"create_revision": 1}]), NO_TEMPLATE),
    (*pick(TAKE, compare=[IS_FREE | {"result": "GREATER"}]), NO_TEMPLATE),
    (*pick(TAKE, compare=[{"key": b"c/", "target": "MOD", "mod_revision": 0}]), NO_TEMPLATE),
    ("Txn", rpc.TxnRequest(success=[TAKE]), {"deletions": 1}, "only a pick can bring deletions"),
    (*finishing(CLAIM), NO_TEMPLATE),
    (*finishing(*[deletion(b"k")] * 9), NO_TEMPLATE),
    (*finishing(deletion(b"k"), template=[]), NO_TEMPLATE),
    (*finishing(deletion(b"k"), template=[READ]), NO_TEMPLATE),
    (*finishing(deletion(b"k"), guards=[IS_FREE] * 5), NO_TEMPLATE),
    ("Txn", b"\xff", {"pick": "BY_KEY"}, "unmarshal"),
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
        longest = pick(*[READ] * 3, TAKE, compare=[IS_FREE])
        for method, request, fields in (longest, ("Put", PUT, leases(2048))):
            assert verdict(await member.write("root", f"Writes.{method}", request, **fields)) == OK


@pytest.mark.parametrize("epoch", [0, 1])
async def test_extended_write_rpcs_return_unimplemented_below_cluster_feature_level_4(
    tmp_path, epoch
):
    with release_of(3):
        async with secured(tmp_path) as member:
            before = await log_index(member)
            answer = await member.write("root", "Writes.Put", PUT, epoch=epoch)
            assert (answer.code, await log_index(member)) == (Code.UNIMPLEMENTED, before)


async def test_queue_peek_needs_read_permission_on_all_items_and_claims_and_adds_no_raft_entry(
    tmp_path,
):
    async with secured(tmp_path) as member:
        await member.root("KV.Put", key=b"q/1")
        _, look, fields = pick(READ, compare=[IS_FREE])
        for key in (b"q/2", b"c/2"):
            await member.grant(all_but(auth_pb2.Permission.READ, key))
            assert verdict(await member.write("user", "Writes.Txn", look, **fields)) == DENIED
        await member.grant(EVERYTHING)
        before = await log_index(member)
        answer = await member.write("user", "Writes.Txn", look, **fields)
        assert answer.responses[0].response_range.kvs[0].key == b"q/1"
        assert await log_index(member) == before


async def test_a_pick_with_deletions_changes_nothing_if_a_guard_fails_or_a_key_is_refused(tmp_path):
    async def write(user, *deletions, **options):
        _, request, fields = finishing(*deletions, **options)
        return await member.write(user, "Writes.Txn", request, **fields)

    async with secured(tmp_path) as member:
        await member.root("KV.Put", key=b"q/1")
        revision = (await member.root("KV.Put", key=b"old")).header.revision
        await member.grant(all_but(auth_pb2.Permission.WRITE, b"old"))
        assert verdict(await write("user", deletion(b"old"))) == DENIED
        assert Failure.DUPLICATE_KEY.text in verdict(await write("root", deletion(b"c/1")))
        refused = await write("root", deletion(b"old"), guards=[IS_FREE | {"key": b"old"}])
        assert (refused.succeeded, refused.header.revision) == (False, revision)
        done = await write("root", deletion(b"old"))
        assert done.responses[0].response_range.kvs[0].key == b"q/1"
        assert done.responses[-1].response_delete_range.deleted == 1
