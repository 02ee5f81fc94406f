"""Behind an HTTP proxy grpcio carries the calls; programs can choose it, too."""

import json
import select
import socket
import socketserver
import sys
import threading

import pytest

from pykvd.client import TLS, Client
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from pykvd.client.wire.proxy import proxy_for
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli

NAME = "store.invalid:2379"


@pytest.fixture
def proxy(server):
    """Leads every CONNECT to the server; yields its URL and the requests."""
    asked = []

    class Tunnel(socketserver.StreamRequestHandler):
        def handle(self):
            asked.append(self.rfile.readline().split()[:2])
            while self.rfile.readline().strip():
                pass
            with socket.create_connection(("127.0.0.1", server.client_port)) as far:
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
                other = {far: self.request, self.request: far}
                while data := (ready := select.select(list(other), [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as listener:
        listener.daemon_threads = True
        threading.Thread(target=listener.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{listener.server_address[1]}", asked
        listener.shutdown()


def test_calls_streams_and_pages_go_through_the_proxy(proxy, monkeypatch):
    url, asked = proxy
    monkeypatch.setenv("HTTPS_PROXY", url)
    environ = {"HTTPS_PROXY": url, "ETCDCTL_ENDPOINTS": NAME}
    assert run_cli(["put", "behind", "v"], environ) == (b"OK\n", b"", 0)
    assert asked == [[b"CONNECT", NAME.encode()]]
    watch = ["watch", "behind", "--rev=1"]
    assert run_cli(watch, environ, enough=lambda out: out.count(b"\n") == 3)[0].startswith(b"PUT\n")
    top = ["top", "--cluster=false", "--interval=1ms", "-w", "json"]
    assert json.loads(run_cli(top, environ)[0])[0]["requestsPerSecond"] is not None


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
def test_which_endpoints_are_direct(endpoint, no_proxy, direct):
    chosen = proxy_for(Endpoint.parse(endpoint), {"https_proxy": "p:3", "NO_PROXY": no_proxy})
    assert chosen == ("" if direct else "http://p:3")


def test_a_program_chooses_grpcio(server):
    with Client([f"127.0.0.1:{free_port()}", server.endpoint], transport=GrpcioTransport) as client:
        with client.lock("chosen"):
            revision = client.put("chosen", "v").revision
        with client.watch("chosen", start_revision=revision) as watch:
            assert next(iter(watch)).kv.value == b"v"


def test_the_client_takes_the_proxy_by_itself(proxy, server, monkeypatch):
    url, asked = proxy
    monkeypatch.setenv("HTTPS_PROXY", url)
    with Client(NAME, timeout=30) as client, client.watch("proxied") as watch, client.lock("p"):
        client.put("proxied", "v")
        assert watch.get(30).value == b"v"
    with Client(server.endpoint) as client:
        assert client.get_text("proxied") == "v"
    with Client(NAME, tls=TLS(verify=False)) as client, pytest.raises(ValueError, match="NO_PROXY"):
        client.get("proxied")
    assert asked == [[b"CONNECT", NAME.encode()]]


def test_without_grpcio_the_client_stays_direct(server, monkeypatch, caplog):
    monkeypatch.setattr("pykvd.client.sync.dialing.proxy_for", lambda *_: "http://127.0.0.1:1")
    monkeypatch.setitem(sys.modules, "pykvd.client.wire.grpcio", None)
    with Client(server.endpoint) as client:
        assert client.get("absent") is None
    assert "needs grpcio" in caplog.text
