"""`pykvd grpc-proxy` beside members that hang, die or are slow: what clients get, and the log."""

import asyncio
import json
from contextlib import ExitStack

import pytest

import pykvd
from pykvd.client.core.attempts import ATTEMPT_MIN
from pykvd.common import clocks
from pykvd.common.etcd.methods import PUT, RANGE, TXN
from pykvd.common.status import Code, RpcError
from pykvd.net.transport import Server as Listener
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.upstream import Upstream
from tests.harness import PYKVD, running, wait_until
from tests.harness.freezing import frozen
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.harness.ports import free_port

FAILED = "a member has failed"
RETURNED = "a member answers again"
READ = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"key"))
WRITE = rpc.RequestOp(request_put=rpc.PutRequest(key=b"key"))


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def reports(proxy):
    """The message and the endpoint of each line that the proxy has logged about a member."""
    lines = map(json.loads, proxy.log_path.read_text().splitlines())
    return [(line["msg"], line["endpoint"]) for line in lines if "endpoint" in line]


def test_proxied_reads_succeed_while_a_member_hangs_and_the_hang_is_logged_once(stack):
    members = [stack.enter_context(running(PYKVD)) for _ in range(2)]
    endpoints = [member.endpoint for member in members]
    proxy = stack.enter_context(in_front_of(endpoints, Intermediary.GRPC_PROXY))
    client = stack.enter_context(pykvd.Client(proxy.endpoint, timeout=8))
    for _ in members:
        client.put("key", "value")  # the proxy connects to each

    def read_and_find(*expected):
        assert client.get("key").value == b"value"
        return reports(proxy) == [(message, endpoints[0]) for message in expected]

    with frozen(members[0].process.pid):
        wait_until(lambda: read_and_find(FAILED), "the failure in the log", 30, pause=0.1)
        for _ in members:
            client.put("key", "value")
    wait_until(lambda: read_and_find(FAILED, RETURNED), "the return in the log", 30, pause=0.1)


@pytest.mark.parametrize("mistake", ["closed port", "peer port"])
def test_a_wrong_endpoint_is_logged_once_without_its_password(stack, mistake):
    port = free_port()
    if mistake == "peer port":
        port = stack.enter_context(running(PYKVD)).peer_port
    given = f"http://me:secret@127.0.0.1:{port}"
    proxy = stack.enter_context(in_front_of([given], Intermediary.GRPC_PROXY))
    client = stack.enter_context(pykvd.Client(proxy.endpoint, timeout=0.5))

    def fail_and_find():
        for _ in range(2):
            with pytest.raises(pykvd.EtcdError):
                client.get("key")
        return reports(proxy)

    wait_until(fail_and_find, "a line in the log")
    assert fail_and_find() == [(FAILED, f"http://127.0.0.1:{port}")]
    assert "secret" not in proxy.log_path.read_text()


async def call_two_members(path, request, handle):
    """Make one call to stand-ins for two members, which pass each request to `handle`."""
    listeners = [Listener(unary={path: handle}, streams={}) for _ in range(2)]
    ports = [(await each.listen_tcp("127.0.0.1", 0))[1] for each in listeners]
    upstream = Upstream(f"127.0.0.1:{port}" for port in ports)
    try:
        deadline = clocks.monotonic() + 4 * ATTEMPT_MIN
        return await upstream.unary(path, request.SerializeToString(), deadline)
    finally:
        await upstream.close()
        for each in listeners:
            await each.close()


@pytest.mark.parametrize(
    ("path", "message"),
    [(RANGE.path, READ.request_range), (TXN.path, rpc.TxnRequest(success=[READ]))],
    ids=["range", "txn"],
)
async def test_the_proxy_returns_a_slow_members_response_after_another_member_refused_the_read(
    path, message
):
    calls = []

    def handle(call, _request):
        calls.append(call)
        if len(calls) == 2:
            call.fail(Code.UNAVAILABLE, "etcdserver: no leader")
            asyncio.get_running_loop().call_later(0.1, calls[0].reply, b"slow")

    assert await call_two_members(path, message, handle) == b"slow"


@pytest.mark.parametrize(
    ("path", "message"),
    [
        pytest.param(PUT.path, WRITE.request_put, marks=pytest.mark.long),
        (TXN.path, rpc.TxnRequest(success=[READ], failure=[{"request_txn": {"success": [WRITE]}}])),
    ],
    ids=["put", "txn"],
)
async def test_the_proxy_does_not_retry_a_timed_out_write_on_another_member(path, message):
    calls = []
    with pytest.raises(RpcError):
        await call_two_members(path, message, lambda call, _: calls.append(call))
    assert len(calls) == 1
