"""HTTP on HTTP/2 by a client that interleaves, resets and reads slowly."""

import base64
import json
import os
import shutil
import socket
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import h2.config
import h2.connection
import h2.events
import pytest

from pykvd.client.wire.tls import verifying_context
from tests.harness import PYKVD, running, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.tls.processes import SecureServer, key_flags, secure

PROTOCOL_ERROR = 1
CANCEL = 8


class Client:
    """One connection, over TLS if there is a `ca`, driven by the `h2` library.

    Answers are gathered by stream.
    """

    def __init__(self, port: int, ca: CertificateAuthority | None = None) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), 15)
        if ca:
            context = verifying_context(ca.file)
            context.set_alpn_protocols(["h2", "http/1.1"])
            self._socket = context.wrap_socket(self._socket, server_hostname="127.0.0.1")
            assert self._socket.selected_alpn_protocol() == "h2"
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self._h2.initiate_connection()
        self._flush()
        self.headers: dict[int, dict[str, str]] = {}
        self.bodies: dict[int, bytes] = defaultdict(bytes)
        self.ended: set[int] = set()
        self.resets: dict[int, int] = {}

    def open(
        self,
        path: str,
        method: str = "POST",
        content_type: str = "",
        *,
        length: int | None = None,
        end: bool = False,
    ) -> int:
        stream: int = self._h2.get_next_available_stream_id()
        fields = [(":method", method), (":scheme", "https"), (":path", path), (":authority", "h")]
        if content_type:
            fields.append(("content-type", content_type))
        if length is not None:
            fields.append(("content-length", str(length)))
        self._h2.send_headers(stream, fields, end_stream=end)
        self._flush()
        return stream

    def send(self, stream: int, data: bytes, *, end: bool = False) -> None:
        while self._h2.local_flow_control_window(stream) < len(data):
            self.read()
        self._h2.send_data(stream, data, end_stream=end)
        self._flush()

    def reset(self, stream: int) -> None:
        self._h2.reset_stream(stream, CANCEL)
        self._flush()

    def get(self, path: str) -> int:
        stream = self.open(path, "GET", end=True)
        self.until(stream)
        return int(self.headers[stream][":status"])

    def until(self, *streams: int) -> None:
        """Read until these streams have ended."""
        while not self.ended.issuperset(streams):
            self.read()

    def read(self) -> None:
        data = self._socket.recv(65536)
        assert data, "the connection was closed"
        for event in self._h2.receive_data(data):
            self._take(event)
        self._flush()

    def json(self, stream: int) -> Any:
        return json.loads(self.bodies[stream])

    def close(self) -> None:
        self._socket.close()

    def _take(self, event: Any) -> None:
        match event:
            case h2.events.ResponseReceived():
                self.headers[event.stream_id] = {str(n): str(v) for n, v in event.headers}
            case h2.events.DataReceived():
                self.bodies[event.stream_id] += event.data
                self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            case h2.events.StreamEnded():
                self.ended.add(event.stream_id)
            case h2.events.StreamReset():
                self.resets[event.stream_id] = event.error_code
                self.ended.add(event.stream_id)

    def _flush(self) -> None:
        self._socket.sendall(self._h2.data_to_send())


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    return CertificateAuthority(tmp_path_factory.mktemp("papers"))


@pytest.fixture(scope="module", params=["--workers=0", "--workers=1"])
def server(request, ca: CertificateAuthority) -> Iterator[SecureServer]:
    with secure(*key_flags(ca.issue("server")), request.param) as server:
        yield server
        server.stop()  # a killed one cannot remove the directory of its workers' socket


@pytest.fixture
def client(server: SecureServer, ca: CertificateAuthority) -> Iterator[Client]:
    client = Client(server.client_port, ca)
    yield client
    assert not client.resets
    client.close()


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def test_interleaved_http2_requests_all_succeed(client: Client) -> None:
    streams = [client.open("/v3/kv/put") for _ in range(50)]
    bodies = [json.dumps({"key": b64(b"k%d" % n), "value": b64(b"v")}).encode() for n in range(50)]
    for stream, body in zip(streams, bodies, strict=True):
        client.send(stream, body[:10])
    for stream, body in reversed(list(zip(streams, bodies, strict=True))):
        client.send(stream, body[10:], end=True)
    client.until(*streams)
    assert {client.headers[stream][":status"] for stream in streams} == {"200"}
    assert len({client.json(stream)["header"]["revision"] for stream in streams}) == 50


def test_http2_requests_reset_half_way_leave_the_connection_usable(client: Client) -> None:
    for _ in range(20):
        stream = client.open("/v3/kv/put")
        client.send(stream, b'{"key":')
        client.reset(stream)
    assert client.get("/health") == 200


def test_an_http2_response_larger_than_the_flow_control_windows_arrives_intact(
    client: Client,
) -> None:
    size = 300_000
    put = client.open("/v3/kv/put")
    body = json.dumps({"key": b64(b"big"), "value": b64(bytes(size))}).encode()
    for start in range(0, len(body), 16_000):
        client.send(put, body[start : start + 16_000], end=start + 16_000 >= len(body))
    ranged = client.open("/v3/kv/range")
    client.until(put)
    client.send(ranged, json.dumps({"key": b64(b"big")}).encode(), end=True)
    client.until(ranged)
    assert base64.b64decode(client.json(ranged)["kvs"][0]["value"]) == bytes(size)


def test_resetting_an_http2_stream_removes_its_gateway_watcher(client: Client) -> None:
    def watchers() -> float:
        stream = client.open("/metrics", "GET", end=True)
        client.until(stream)
        lines = client.bodies[stream].decode().splitlines()
        (line,) = [line for line in lines if line.startswith("etcd_debugging_mvcc_watcher_total ")]
        return float(line.split()[1])

    watch = client.open("/v3/watch")
    client.send(watch, json.dumps({"create_request": {"key": b64(b"w")}}).encode(), end=True)
    while not client.bodies[watch]:
        client.read()
    assert client.json(watch)["result"]["created"] is True
    assert watchers() == 1
    client.reset(watch)
    wait_until(lambda: watchers() == 0, "the watcher to go")


def test_http2_with_prior_knowledge_works_without_tls() -> None:
    """As curl does with --http2-prior-knowledge."""
    with running(PYKVD) as server:
        client = Client(int(server.endpoint.rpartition(":")[2]))
        assert client.get("/health") == 200
        stream = client.open("/v3/kv/put", length=14)
        client.send(stream, b'{"key":"YQ=="}', end=True)
        client.until(stream)
        assert client.headers[stream][":status"] == "200"
        client.close()


def test_an_http2_body_that_contradicts_content_length_resets_only_its_stream(
    server: SecureServer, ca: CertificateAuthority
) -> None:
    client = Client(server.client_port, ca)
    for length in (0, 13, 15):
        stream = client.open("/v3/kv/put", length=length)
        client.send(stream, b'{"key":')
        client.send(stream, b'"YQ=="}', end=True)
        client.until(stream)
        assert client.resets[stream] == PROTOCOL_ERROR
    assert client.get("/health") == 200
    client.close()


def test_bad_http2_requests_get_the_matching_error_status(client: Client) -> None:
    assert client.get("/nope") == 404
    assert client.get("//health") == 307
    stream = client.open("/v3/kv/put")
    client.send(stream, b"not json", end=True)
    client.until(stream)
    assert client.headers[stream][":status"] == "400"
    assert "syntax error" in client.json(stream)["message"]
    head = client.open("/v3/kv/put", "HEAD", end=True)
    client.until(head)
    assert (client.headers[head][":status"], client.bodies[head]) == ("405", b"")


def test_an_oversized_http2_body_gets_429(client: Client) -> None:
    stream = client.open("/v3/kv/put")
    for last in [False] * 250 + [True]:
        client.send(stream, bytes(16_000), end=last)
    client.until(stream)
    assert (client.headers[stream][":status"], client.json(stream)["code"]) == ("429", 8)


@pytest.mark.long  # with an empty cache the build takes half a minute
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_gos_http_client_reads_metrics_and_uses_the_gateway_over_tls(
    server: SecureServer, ca: CertificateAuthority, go_client: Path
) -> None:
    """Prometheus uses it. It offers both protocols, and does not repeat a request in the other."""

    def ask(path: str, body: str = "") -> str:
        command = [go_client, ca.file, server.url + path, body]
        status, _, text = subprocess.check_output(command, text=True, timeout=60).partition("\n")
        assert status == "HTTP/2.0 200 OK"
        return text

    assert "etcd_server_has_leader 1" in ask("/metrics")
    assert json.loads(ask("/health"))["health"] == "true"
    ask("/v3/kv/put", json.dumps({"key": b64(b"go"), "value": b64(b"v")}))
    assert json.loads(ask("/v3/kv/range", json.dumps({"key": b64(b"go")})))["count"] == "1"


@pytest.fixture(scope="module")
def go_client(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program = tmp_path_factory.mktemp("go") / "ask"
    # Compiling Go's library takes long, so runs share a cache.
    cache = Path(__file__).parents[3] / ".pytest_cache" / "go"
    settings = {"GOCACHE": str(cache), "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"}
    command = ["go", "build", "-o", program, Path(__file__).with_name("ask.go")]
    subprocess.run(command, env=os.environ | settings, check=True)
    return program


def test_grpc_and_plain_http_share_one_http2_connection(client: Client) -> None:
    stream = client.open("/etcdserverpb.KV/Put", content_type="application/grpc")
    client.send(stream, b"\x00\x00\x00\x00\x03\x0a\x01k", end=True)
    client.until(stream)
    assert client.headers[stream]["content-type"] == "application/grpc"
    assert client.bodies[stream][:1] == b"\x00"
    assert client.get("/health") == 200
