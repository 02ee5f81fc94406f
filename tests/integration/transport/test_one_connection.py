"""A client that does everything on one connection, by every way in, on a disk that syncs in 200 ms.

`tests/simulation/test_back_pressure.py` has the other speeds, but no TLS, workers or proxy.
"""

import shutil
from contextlib import ExitStack

import grpc
import pytest

from benchmarks.slowness import Links, slowed
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, WatchStream, free_port, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.methods import GRANT, PUT, STATUS
from tests.harness.rpc import OPTIONS
from tests.harness.ways import Way, entrance

PUTS, TTL = 400, 5

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs_cpu,
    pytest.mark.skipif(not shutil.which("strace"), reason="strace slows the disk down"),
]


@pytest.fixture(params=["member", "tls", "workers", "proxy"])
def client(request, tmp_path):
    authority, port = CertificateAuthority(tmp_path), free_port()
    pair = authority.issue("server")
    is_secure = request.param == "tls"
    tls = f"--cert-file={pair.cert}", f"--key-file={pair.key}"
    flags = (*tls, f"--listen-client-urls=https://127.0.0.1:{port}") if is_secure else ()
    with ExitStack() as stack:
        way = stack.enter_context(
            entrance(PYKVD, Way("member" if is_secure else request.param), flags)
        )
        client = stack.enter_context(Client(way.endpoint))
        if is_secure:
            client.close()
            credentials = grpc.ssl_channel_credentials(authority.file.read_bytes())
            client.channel = grpc.secure_channel(f"127.0.0.1:{port}", credentials, OPTIONS)
        stack.enter_context(slowed([way.server], Links(), sync=0.2, round_trip=0.0, after=0.0))
        wait_until(lambda: is_traced(way.server.pid), "strace to attach")
        yield client


def is_traced(pid):
    with open(f"/proc/{pid}/status") as status:
        return "TracerPid:\t0\n" not in status.read()


def test_a_put_burst_on_a_slow_disk_fails_no_put_renewal_or_watch_on_the_same_connection(client):
    renewal = rpc.LeaseKeepAliveRequest(ID=client.call(GRANT, rpc.LeaseGrantRequest(TTL=TTL)).ID)
    first = client.call(STATUS).raftIndex
    put = client.channel.unary_unary(PUT.path, rpc.PutRequest.SerializeToString)
    with WatchStream(client) as stream:
        watch_id = stream.create(rpc.WatchCreateRequest(key=b"quiet")).watch_id
        bulk = rpc.PutRequest(key=b"bulk", value=bytes(100_000))
        calls = [put.future(bulk, timeout=120) for _ in range(PUTS)]
        calls.append(put.future(rpc.PutRequest(key=b"quiet"), timeout=120))
        ttls = []

        def renewed_until_done():
            ttls.extend(each.TTL for each in client.keep_alive([renewal]))
            return all(each.done() for each in calls)

        wait_until(renewed_until_done, "the burst", timeout=130, pause=0.2)
        stream.wait(lambda: stream.events(watch_id), "the event")
    assert {each.code() for each in calls} == {grpc.StatusCode.OK}
    assert len(ttls) > 1
    assert set(ttls) == {TTL}
    assert client.call(STATUS).raftIndex - first <= PUTS // 8
