"""With `HTTPS_PROXY`, clients and commands use the proxy, and connect directly where it fails."""

import importlib.util
import json
import os
import subprocess
import sys
from base64 import b64encode

import pytest

from pykvctl.connection.endpoints import parse_endpoint
from pykvctl.connection.metrics import read_metrics
from pykvctl.options.global_flags import from_flags
from pykvd.client import TLS, AsyncClient, Client, Times, Unavailable, errors
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from pykvd.client.wire.proxy import Router, proxy_for
from tests.harness import PYKVD, running, wait_until
from tests.harness.certificates import CertificateAuthority, encrypt
from tests.harness.http_proxy import FAULTS, http_proxy
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli

#: 127.0.0.1 to the resolver, but not by the rules that exempt loopback from the proxy.
HOST = "127.1"
#: For tests that are about the client alone.
ours = pytest.mark.parametrize("server", [PYKVD], ids=["pykvd"], indirect=True)


@pytest.fixture
def proxy(server, monkeypatch):
    """A proxy in `HTTPS_PROXY` that leads every tunnel to the server."""
    monkeypatch.delenv("GRPC_VERBOSITY", raising=False)
    with http_proxy(server.client_port) as started:
        monkeypatch.setenv("HTTPS_PROXY", f"http://me:secret%21@{started.address}")
        yield started


@pytest.fixture
def near(server):
    """An endpoint that can be reached directly, too."""
    return f"{HOST}:{server.client_port}"


@pytest.fixture
def far():
    """An endpoint that only the proxy reaches."""
    return f"{HOST}:{free_port()}"


@pytest.fixture
def connect(request):
    """Makes a client; returns a function that puts a key and returns its version."""

    def connect(endpoints, **options):
        client = Client(endpoints, timeout=30, **options)
        request.addfinalizer(client.close)

        def put(timeout=None):
            client.put(request.node.name, "v", timeout=timeout)
            return client.get(request.node.name).version

        return put

    return connect


def fallbacks(caplog):
    assert "secret" not in caplog.text
    return [text for text in caplog.messages if "connecting directly" in text]


def pykvctl(endpoint, line, **options):
    environ = {"HTTPS_PROXY": os.environ["HTTPS_PROXY"], "ETCDCTL_ENDPOINTS": endpoint}
    return run_cli(line.split(), environ, **options)


def test_pykvctl_put_watch_and_top_work_through_the_http_proxy(proxy, far):
    assert pykvctl(far, "put behind v") == (b"OK\n", b"", 0)
    assert proxy.targets == [far]
    watched = pykvctl(far, "watch behind --rev=1", enough=lambda out: out.count(b"\n") == 3)
    assert watched[0].startswith(b"PUT\n")
    top = pykvctl(far, "top --cluster=false --interval=1ms -w json")
    assert json.loads(top[0])[0]["requestsPerSecond"] is not None


@pytest.mark.parametrize(
    ("endpoint", "no_proxy", "direct"),
    [
        ("db.example:1", "", False),
        ("localhost:1", "", True),
        ("[::1]:1", "", True),
        ("unix://socket", "", True),
        ("db.example:1", "*", True),
        ("db.example:1", "other, EXAMPLE", True),
        ("db.example:1", ".db.example,b.example,db.example:2", False),
        ("db.example:1", ".example:1", True),
        ("10.1.2.3:1", "10.0.0.0/8", True),
        ("11.1.2.3:1", "10.0.0.0/8", False),
    ],
)
def test_no_proxy_and_the_endpoint_decide_whether_the_proxy_is_bypassed(endpoint, no_proxy, direct):
    chosen = proxy_for(Endpoint.parse(endpoint), {"https_proxy": "p:3", "NO_PROXY": no_proxy})
    assert chosen == ("" if direct else "http://p:3")


@pytest.mark.parametrize(
    ("mode", "host", "routes"),
    [
        ("auto", "db.example", ["http://p:3", ""]),
        ("always", "db.example", ["http://p:3"]),
        ("never", "db.example", [""]),
        ("always", "localhost", [""]),
    ],
)
def test_proxy_mode_auto_tries_the_http_proxy_then_direct_and_localhost_is_never_proxied(
    mode, host, routes
):
    assert Router(mode, {"HTTPS_PROXY": "p:3"}).routes(Endpoint.parse(host)) == routes


@ours
@pytest.mark.parametrize(("mode", "is_read"), [("auto", True), ("always", False)])
def test_metrics_are_not_fetched_through_an_unsupported_socks_proxy(
    proxy, near, monkeypatch, mode, is_read
):
    monkeypatch.setenv("HTTPS_PROXY", f"socks5://{proxy.address}")
    assert bool(read_metrics(parse_endpoint(near), from_flags({"proxy": mode}), 30)) == is_read
    assert proxy.targets == []


def test_locks_and_watches_work_with_an_explicit_grpcio_transport(server):
    with Client([f"127.0.0.1:{free_port()}", server.endpoint], transport=GrpcioTransport) as client:
        with client.lock("chosen"):
            revision = client.put("chosen", "v").revision
        with client.watch("chosen", start_revision=revision) as watch:
            assert next(iter(watch)).kv.value == b"v"


def test_the_client_uses_https_proxy_from_the_environment_except_for_loopback(proxy, server, far):
    with Client(far, timeout=30) as client, client.watch("proxied") as watch, client.lock("p"):
        client.put("proxied", "v")
        assert watch.get(30).value == b"v"
    with Client(server.endpoint) as client:
        assert client.get_text("proxied") == "v"
    assert proxy.targets == [far]


@ours
async def test_the_asyncio_client_ignores_https_proxy_and_connects_directly(proxy, near):
    async with AsyncClient(near) as client:
        assert await client.get("absent") is None
    assert proxy.targets == []


@ours
def test_the_client_prefers_a_working_http_proxy_to_a_direct_connection(
    proxy, near, connect, caplog
):
    assert connect(near)() == 1
    assert proxy.logins == [f"Basic {b64encode(b'me:secret!').decode()}"]
    assert caplog.messages == []


@ours
@pytest.mark.usefixtures("proxy")
def test_without_grpcio_the_client_bypasses_the_http_proxy_and_logs_why(
    near, connect, monkeypatch, caplog
):
    monkeypatch.setitem(sys.modules, "pykvd.client.wire.grpcio", None)
    assert connect(near)() == 1
    assert "needs grpcio (import of pykvd.client.wire.grpcio halted" in fallbacks(caplog)[0]


@ours
def test_tls_clients_use_the_http_proxy_only_if_grpcio_supports_their_tls_settings(
    proxy, far, connect, tmp_path, caplog
):
    authority = CertificateAuthority(tmp_path)
    pair = authority.issue("server")
    proxy.port = free_port()
    urls = f"client-urls=https://127.0.0.1:{proxy.port}"
    files = [f"--cert-file={pair.cert}", f"--key-file={pair.key}"]
    with running(PYKVD, [f"--listen-{urls}", f"--advertise-{urls}", *files]):
        assert connect(far, tls=TLS(authority.file, server_name="localhost"))() == 1
        own, near = authority.issue("client"), f"{HOST}:{proxy.port}"
        encrypt(own.key, "word")
        locked = TLS(authority.file, own.cert, own.key, password="word", server_name="localhost")
        assert [connect(near, tls=tls)() for tls in (TLS(verify=False), locked)] == [2, 3]
        assert len(fallbacks(caplog)) == 2
        with pytest.raises(ValueError, match="skip verification"):
            connect(near, tls=TLS(verify=False), proxy="always")()
        assert pykvctl(near, "put k v --insecure-skip-tls-verify")[0] == b"OK\n"


@ours
@pytest.mark.parametrize("fault", FAULTS)
def test_the_client_falls_back_to_a_direct_connection_when_the_http_proxy_fails(
    proxy, near, connect, caplog, fault
):
    proxy.fault = fault
    put = connect([near, near.replace(HOST, "127.0.1")], times=Times(dial=0.5))
    assert [put(), put()] == [1, 2]
    assert len(fallbacks(caplog)) == 1


@ours
def test_a_client_waits_for_a_proxy_that_has_worked_and_does_not_go_direct(proxy, near, server):
    with Client(near, timeout=30) as client, client.watch("moved") as watch:
        proxy.fault = "503"
        proxy.cut()
        with pytest.raises(errors.EtcdError, match="through HTTPS_PROXY"):
            client.put("moved", "directly", timeout=1)
        pykvctl(server.endpoint, "put moved v")
        proxy.fault = None
        assert watch.get(30).value == b"v"


@ours
def test_a_hanging_http_proxy_is_abandoned_in_time_for_the_call_to_succeed_directly(
    proxy, near, connect
):
    proxy.fault = "silence"
    assert connect(near, times=Times(dial=600))(timeout=6) == 1
    wait_until(lambda: all(each.fileno() < 0 for each in proxy.accepted), "grpcio to hang up")


@ours
@pytest.mark.usefixtures("proxy")
@pytest.mark.parametrize(
    "value",
    [
        "me:secret@127.0.0.1:{port}",
        "http://me:secret@" + "x" * 64,  # too long for DNS, so no name server is asked
        "http://me:secret%40@127.0.0.1:{port}",
        "socks5://me:secret@127.0.0.1:{port}",
        "https://me:secret@127.0.0.1:{port}",
        "http://secret:1/2@127.0.0.1:{port}",
        "http://me:secret",
        "http://[secret",
        "http://",
    ],
)
def test_an_unusable_https_proxy_setting_makes_the_client_connect_directly(
    near, connect, monkeypatch, caplog, value
):
    monkeypatch.setenv("HTTPS_PROXY", value.format(port=free_port()))
    assert connect(near)() == 1
    assert len(fallbacks(caplog)) == 1


@ours
@pytest.mark.parametrize("fault", ["503", "silence"])
def test_calls_succeed_again_once_a_failed_http_proxy_recovers(proxy, far, connect, caplog, fault):
    put = connect(far)
    proxy.fault = fault
    with pytest.raises(Unavailable) as raised:
        put(timeout=0.5)
    assert raised.value.timed_out
    assert not raised.value.maybe_applied
    proxy.fault = None
    assert put() == 1
    assert fallbacks(caplog) == []


@ours
def test_calls_succeed_again_once_the_member_behind_the_http_proxy_is_reachable(
    proxy, far, server, connect
):
    put = connect(far)
    proxy.port = free_port()
    with pytest.raises(Unavailable):
        put(timeout=0.5)
    proxy.port = server.client_port
    assert put() == 1


@ours
def test_the_client_returns_to_the_proxy_when_the_direct_route_fails(proxy):
    proxy.fault = "403"
    with running(PYKVD) as other, Client(f"{HOST}:{other.client_port}") as client:
        client.put("only on the other server", "v")
        other.kill()
        proxy.fault = None
        assert client.get("only on the other server") is None


@ours
def test_a_retried_put_whose_response_the_http_proxy_lost_is_applied_only_once(proxy, near):
    with Client(near, timeout=30) as client:
        client.put("once", "the first value")
        proxy.loses = b"the first value"
        tunnels = len(proxy.targets)
        assert client.put("once", "v", prev_kv=True).previous.version == 1
        assert len(proxy.targets) > tunnels
        assert client.get("once").version == 2


@ours
@pytest.mark.usefixtures("proxy")
def test_the_connection_error_names_both_the_direct_and_the_proxied_failure(
    far, connect, monkeypatch
):
    monkeypatch.setenv("HTTPS_PROXY", f"me:secret@127.0.0.1:{free_port()}")
    with pytest.raises(Unavailable, match=r"refused; through HTTPS_PROXY: .*refused") as raised:
        connect(far)()
    assert not raised.value.timed_out


@ours
def test_the_clients_proxy_argument_forces_direct_or_proxied_connections(proxy, near, connect):
    assert connect(near, proxy="never")() == 1
    assert proxy.targets == []
    assert connect(near, proxy="always")() == 2
    proxy.fault = "403"
    with pytest.raises(Unavailable):
        connect(near, proxy="always")(timeout=0.5)


@pytest.mark.parametrize(
    ("mode", "value", "text"),
    [
        ("sometimes", "", "expected auto, always or never"),
        ("always", "", "HTTPS_PROXY is not set"),
    ],
)
def test_an_invalid_or_unsatisfiable_proxy_mode_is_refused_by_client_and_pykvctl(
    far, monkeypatch, mode, value, text
):
    monkeypatch.delenv("https_proxy", raising=False)
    monkeypatch.setenv("HTTPS_PROXY", value)
    with pytest.raises(ValueError, match=text):
        Client(far, proxy=mode)
    _, errors, status = pykvctl(far, f"get k --proxy={mode}")
    assert status == 128
    assert text in errors.decode()


@ours
@pytest.mark.parametrize("fault", ["403", "closed tunnel"])
def test_pykvctl_warns_once_and_connects_directly_when_the_http_proxy_fails(proxy, near, fault):
    proxy.fault = fault
    out, errors, _ = pykvctl(near, "top --cluster=false --interval=1ms -w json")
    assert json.loads(out)[0]["requestsPerSecond"] is not None
    for said in (errors, pykvctl(near, "doctor")[1]):
        (warning,) = said.splitlines()
        assert b"connecting directly" in warning
        assert b"secret" not in warning


@ours
def test_the_proxy_flag_forces_direct_or_proxied_connections(proxy, near):
    assert pykvctl(near, "put k v --proxy=never") == (b"OK\n", b"", 0)
    assert pykvctl(near, "top --cluster=false --interval=1ms -w json --proxy=never")[2] == 0
    assert proxy.targets == []
    assert (
        b"only connect directly"
        in pykvctl(near, f"migrate-from {near} --until-level --proxy=always")[1]
    )
    proxy.fault = "403"
    assert pykvctl(near, "put k v --proxy=always --command-timeout=0.5s")[2] == 1


PROGRAM = """
import os, sys, warnings
endpoint, *steps = sys.argv[1:]
if "gevent" in steps:
    import gevent.monkey
    gevent.monkey.patch_all()
from pykvd.client import Client, DeadlineExceeded, Unavailable
warnings.filterwarnings("ignore", ".*multi-threaded.*")

def work():
    client.put("k", "v")
    if "no streams" in steps:
        warnings.filterwarnings("ignore", "under gevent")
        try:
            client.watch("k", timeout=2)
        except (DeadlineExceeded, Unavailable):
            return
    with client.watch("k") as watch:
        client.put("k", "w")
        assert watch.get(30).value == b"w"

with Client(endpoint, timeout=30, proxy="always" if "always" in steps else "auto") as client:
    client.put("k", "v")
    if "fork" in steps:
        work()
        if not (child := os.fork()):
            work()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
    work()
"""
gevent = pytest.mark.skipif(
    not importlib.util.find_spec("gevent"), reason="gevent is not installed"
)


def run_program(*arguments):
    command = [sys.executable, "-c", PROGRAM, *arguments]
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


@ours
def test_a_forked_child_uses_the_http_proxy_only_if_it_cannot_connect_directly(proxy, near, far):
    run_program(near, "fork")
    run_program(far, "fork")
    assert proxy.targets == [near, far, far]
    run_program(far, "fork", "always")
    proxy.fault = "403"
    run_program(near, "fork")


@ours
@gevent
def test_a_client_under_gevent_uses_the_http_proxy_only_if_it_cannot_connect_directly(
    proxy, near, far
):
    run_program(near, "gevent")
    run_program(far, "gevent", "no streams")
    assert proxy.targets == [far]


@ours
def test_each_client_opens_its_own_tunnel_through_the_http_proxy(proxy, far, connect):
    assert [connect(far)(), connect(far)()] == [1, 2]
    assert proxy.targets == [far, far]


@ours
def test_migrate_from_with_proxy_always_fails_before_creating_a_data_directory(
    proxy, near, tmp_path
):
    _, err, status = pykvctl(near, f"migrate-from {near} --data-dir={tmp_path}/new --proxy=always")
    assert (status, b"can only connect directly" in err) == (1, True)
    assert not list(tmp_path.iterdir())
