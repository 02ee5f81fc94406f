"""Every kind of write is refused when a member has no room, no audit log or no sound data."""

import asyncio
import errno
import shutil
import urllib.request
from contextlib import asynccontextmanager
from dataclasses import replace
from urllib.error import HTTPError

import pytest

from pykvd import Config, Server
from pykvd.cluster.space import admission
from pykvd.cluster.space.reserve import CREDIT_BYTES, SPARE_BYTES
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure
from pykvd.common.logs import background
from pykvd.common.status import AUDIT_STALLED
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.unattended import Unattended
from tests.unit.api.v3.secured import OK, Member, verdict

PUT = {"key": b"k", "value": bytes(1000)}
#: Those that take space.
GROWING = {
    "Put": rpc.PutRequest(**PUT),
    "Txn": rpc.TxnRequest(success=[{"request_put": PUT}]),
    "LeaseGrant": rpc.LeaseGrantRequest(ID=7, TTL=600),
}
WRITES = GROWING | {"DeleteRange": rpc.DeleteRangeRequest(key=b"k")}


@asynccontextmanager
async def serving(directory, drops_history=None, port=None, **options):
    """With `drops_history` it runs as under `pykvd.open`."""
    config = Config(listen_peer_urls=(), unsafe_no_fsync=True, **options)
    config = replace(config, early_compaction=bool(drops_history))
    server = Server(config, data_dir=directory / "data", port=port)
    if drops_history is not None:
        server._unattended = Unattended(directory / "leases", lambda _: 0)
    async with server:
        yield Member(server)


async def assert_refused(member, writes, text):
    """Plain, and in an envelope."""
    before = member.node.store.revision
    for name, request in writes.items():
        fields = {field.name: value for field, value in request.ListFields()}
        plain = f"{'Lease' if name.startswith('Lease') else 'KV'}.{name}"
        assert verdict(await member.write("", f"Writes.{name}", request)) == text, name
        assert verdict(await member.start("", plain, **fields)) == text, name
    assert (member.node.store.revision, member.node.applier.lessor.leases) == (before, {})


async def v2_refusal(member):
    def put():
        url = "http://{}:{}/v2/keys/k".format(*member.addresses[0])
        request = urllib.request.Request(url, b"value=" + b"v" * 1000, method="PUT")
        with pytest.raises(HTTPError) as raised:
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60)
        with raised.value as answer:
            return answer.read().decode()

    return await asyncio.to_thread(put)


@pytest.fixture
def fill_disk(monkeypatch):
    usage = shutil.disk_usage("/")._replace(free=SPARE_BYTES)
    return lambda: monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)


@pytest.mark.parametrize("drops_history", [False, True])
async def test_a_full_disk_refuses_growing_writes_but_allows_deletes(
    tmp_path, fill_disk, monkeypatch, drops_history
):
    async with serving(tmp_path, drops_history, port=0, enable_v2=True) as member:
        fill_disk()
        await assert_refused(member, GROWING, Failure.NO_SPACE.text)
        assert Failure.NO_SPACE.text in await v2_refusal(member)
        assert verdict(await member.start("", "Migration.Fill", data=b"x")) == Failure.NO_SPACE.text
        await member.root("KV.DeleteRange", key=b"k")
        monkeypatch.undo()
        await member.root("KV.Put", **PUT)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
async def test_writes_are_refused_if_the_disk_reports_free_space_but_allocation_fails(
    tmp_path, monkeypatch, code
):
    async with serving(tmp_path, drops_history=True) as member:
        monkeypatch.setattr("pykvd.cluster.space.reserve._fallocate", lambda: lambda *_: code)
        await assert_refused(member, GROWING, Failure.NO_SPACE.text)


@pytest.mark.parametrize("drops_history", [None, False, True])
async def test_a_put_beyond_the_backend_quota_is_refused_and_raises_the_nospace_alarm(
    tmp_path, drops_history
):
    async with serving(tmp_path, drops_history, quota_backend_bytes=1 << 20) as member:
        large = {"Put": rpc.PutRequest(key=b"k", value=bytes(1 << 20))}
        await assert_refused(member, large, Failure.NO_SPACE.text)
        alarms = (await member.root("Maintenance.Alarm")).alarms
        assert [each.alarm for each in alarms] == [rpc.NOSPACE]


@pytest.mark.parametrize("drops_history", [False, True])
async def test_writes_to_a_full_store_get_nospace_unless_it_is_configured_to_compact_its_history(
    tmp_path, drops_history
):
    async with serving(tmp_path, drops_history, quota_backend_bytes=1 << 20) as member:
        for _ in range(15):
            answer = await member.start("", "KV.Put", key=b"k", value=bytes(100_000))
            await member.node.committer.flush()
        oldest = await member.start("", "KV.Range", key=b"k", revision=2)
        expected = (OK, Failure.COMPACTED.text) if drops_history else (Failure.NO_SPACE.text, OK)
        assert (verdict(answer), verdict(oldest)) == expected


async def test_a_put_gets_too_many_requests_if_too_many_writes_already_wait_for_storage_space(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(admission, "WAITING_BYTES_MAX", 0)
    async with serving(tmp_path, drops_history=True) as member:
        answers = await asyncio.gather(*(member.start("", "KV.Put", **PUT) for _ in range(2)))
        assert [*map(verdict, answers)] == [OK, Failure.TOO_MANY_REQUESTS.text]
        assert member.node.store.revision == 2


async def test_a_put_cancelled_while_waiting_for_storage_space_is_not_applied(tmp_path):
    async with serving(tmp_path, drops_history=True) as member:
        request = rpc.PutRequest(key=b"left").SerializeToString()
        call = member.services.call(methods.PUT.path, request, {}, None, lambda _: None)
        await asyncio.sleep(0)
        call.fail(Code.CANCELLED, "")
        await member.root("KV.Put", key=b"k", value=bytes(CREDIT_BYTES))  # waits behind it
        assert not (await member.root("KV.Range", key=b"left")).kvs


async def test_writes_are_refused_while_their_audit_log_is_stalled(tmp_path, monkeypatch, caplog):
    caplog.set_level("INFO", "pykvd.audit")
    async with serving(tmp_path, port=0, enable_v2=True, audit_log="writes") as member:
        with monkeypatch.context() as patch:
            patch.setattr(background, "delay", lambda: 3600)
            await assert_refused(member, WRITES, AUDIT_STALLED)
            assert AUDIT_STALLED in await v2_refusal(member)
        await member.root("KV.Put", **PUT)
        assert member.node.store.revision == 2


async def test_a_stalled_audit_log_blocks_auth_changes_even_if_puts_are_not_audited(
    tmp_path, monkeypatch, caplog
):
    caplog.set_level("INFO", "pykvd.audit")
    async with serving(tmp_path) as member:
        with monkeypatch.context() as patch:
            patch.setattr(background, "delay", lambda: 3600)
            await member.root("KV.Put", **PUT)
            assert verdict(await member.start("", "Auth.RoleAdd", name="r")) == AUDIT_STALLED
        assert not (await member.root("Auth.RoleList")).roles


async def test_writes_to_keys_are_refused_during_a_corrupt_alarm(tmp_path):
    async with serving(tmp_path) as member:
        alarm = {"memberID": member.node.local.member_id, "alarm": "CORRUPT"}
        await member.root("Maintenance.Alarm", action="ACTIVATE", **alarm)
        before = member.node.raft.status().last_index
        of_keys = {name: each for name, each in WRITES.items() if name != "LeaseGrant"}
        await assert_refused(member, of_keys, Failure.CORRUPT.text)
        assert member.node.raft.status().last_index == before


async def test_over_quota_a_small_txn_flagged_to_use_reserve_space_succeeds_but_a_large_txn_fails(
    tmp_path,
):
    async with serving(tmp_path, quota_backend_bytes=1) as member:
        for size, expected in ((admission.SPARE_MIN, Failure.NO_SPACE.text), (1000, OK)):
            request = rpc.TxnRequest(success=[{"request_put": {"key": b"k", "value": bytes(size)}}])
            answer = await member.write("", "Writes.Txn", request, spare_room=True)
            assert verdict(answer) == expected


async def test_over_quota_txns_flagged_to_use_reserve_space_succeed_until_the_reserve_is_used_up(
    tmp_path,
):
    put = {"key": b"k", "value": bytes(admission.SPARE_MIN * 2 // 5)}
    request = rpc.TxnRequest(success=[{"request_put": put}])
    async with serving(tmp_path, quota_backend_bytes=1) as member:
        for expected in (OK, OK, Failure.NO_SPACE.text):
            answer = await member.write("", "Writes.Txn", request, spare_room=True)
            assert verdict(answer) == expected
            await member.node.committer.flush()
