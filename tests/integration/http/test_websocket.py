"""The gateway on WebSockets; `Way.WEBSOCKET` runs the tests of watches and permissions there."""

import base64
import json
import socket

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

import pykvd
from tests.harness import ETCD, PYKVD, Client, methods, running, wait_until
from tests.harness.socket_channel import open_socket
from tests.harness.ways import Way, entrance
from tests.integration.auth.accounts import FLAGS, as_root, enable_auth
from tests.integration.v2.exchanges import ask

KEY = base64.b64encode(b"key").decode()
CREATE = json.dumps({"create_request": {"key": KEY}})
HANDSHAKE = (
    b"GET /v3/watch HTTP/1.1\r\nHost: h\r\nUpgrade: WebSocket\r\n"
    b"Connection: keep-alive, Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


@pytest.fixture(scope="module")
def server():
    with running(PYKVD, ["--cors=https://ours.example:8443"]) as server:
        yield server


def result(websocket):
    return json.loads(websocket.recv(60))["result"]


def close_code(websocket):
    with pytest.raises(ConnectionClosed) as closed:
        websocket.recv(60)
    return closed.value.rcvd.code


def watchers(server):
    lines = ask(server, "GET", "/metrics").text.splitlines()
    (line,) = (each for each in lines if each.startswith("etcd_debugging_mvcc_watcher_total "))
    return float(line.split()[1])


@pytest.mark.in_ci("pykvd", "workers")
@pytest.mark.parametrize(
    ("kind", "way"),
    [(PYKVD, Way.MEMBER), (PYKVD, Way.WORKERS), (ETCD, Way.MEMBER)],
    ids=["pykvd", "workers", "etcd"],
)
def test_watch_keepalive_and_observe_streams_work_bidirectionally_over_websockets(kind, way):
    if not kind.installed():
        pytest.skip("needs etcd")
    with entrance(kind, way) as way_in, pykvd.Client(way_in.endpoint, timeout=60) as client:
        with open_socket(way_in.endpoint, "/v3/watch") as watch:
            watch.send(CREATE)
            assert result(watch)["created"]
            client.put("key", "value")
            assert [each["kv"]["key"] for each in result(watch)["events"]] == [KEY]
            watch.send(json.dumps({"cancel_request": {"watch_id": 0}}))
            assert result(watch)["canceled"]
            assert watch.ping().wait(60)
        with (
            client.lease(600) as lease,
            open_socket(way_in.endpoint, "/v3/lease/keepalive") as renewing,
        ):
            for _ in range(2):
                renewing.send(json.dumps({"ID": lease.id}))
                assert result(renewing)["TTL"] == "600"
        client.put("key/1", "leader")
        with open_socket(way_in.endpoint, "/v3/election/observe") as observing:
            observing.send(json.dumps({"name": KEY}))
            assert base64.b64decode(result(observing)["kv"]["value"]) == b"leader"


def test_a_large_unary_call_over_a_websocket_gets_its_response_and_a_normal_close(server):
    value = base64.b64encode(bytes(500_000)).decode()
    with open_socket(server.endpoint, "/v3/kv/put") as put:
        text = json.dumps({"key": "YmlnMQ==", "value": value})
        put.send(text[at : at + 1000] for at in range(0, len(text), 1000))
        assert "revision" in json.loads(put.recv(60))["header"]
        assert close_code(put) == 1000
    with open_socket(server.endpoint, "/v3/kv/range") as read:
        read.send(b'{"key": "YmlnMQ=="}')
        assert json.loads(read.recv(60))["kvs"][0]["value"] == value
        assert close_code(read) == 1000


@pytest.mark.parametrize("ending", ["close", "bad JSON", "too large", "reset"])
def test_a_websockets_watcher_is_freed_after_a_close_reset_bad_json_or_oversized_message(
    server, ending
):
    with open_socket(server.endpoint, "/v3/watch") as watch:
        watch.send(CREATE)
        assert result(watch)["created"]
        assert watchers(server) == 1
        if ending == "bad JSON":
            watch.send("{")
            assert json.loads(watch.recv(60))["error"]["code"] == 3
            assert close_code(watch) == 1000
        elif ending == "too large":
            with pytest.raises(ConnectionClosed) as closed:  # noqa: PT012 - either may notice it
                watch.send(" " * (8 << 20))
                watch.recv(60)
            assert closed.value.rcvd.code == 1009
        elif ending == "reset":
            watch.socket.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: watchers(server) == 0, "the watcher to be gone")


def exchanged(server, data):
    with socket.create_connection(("127.0.0.1", server.client_port), 60) as raw:
        raw.sendall(data)
        return raw.makefile("rb").read()


def test_the_rfc_websocket_handshake_succeeds_and_an_unmasked_frame_closes_with_1002(server):
    head, _, frames = exchanged(server, HANDSHAKE + b"\x81\x02{}").partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101 ")
    assert b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" in head
    assert (frames[0], int.from_bytes(frames[2:4])) == (0x88, 1002)


@pytest.mark.parametrize("wrong", [(b": 13", b": 8"), (b"ZQ==", b""), (b"GET", b"PUT")])
def test_a_websocket_handshake_with_a_wrong_version_key_or_method_gets_400(server, wrong):
    request = HANDSHAKE.replace(*wrong).replace(b"keep-alive", b"close")
    assert exchanged(server, request).startswith(b"HTTP/1.1 400 ")


def test_a_websocket_handshake_from_a_foreign_origin_gets_403(server):
    with (
        pytest.raises(InvalidStatus, match="403"),
        open_socket(server.endpoint, "/v3/watch", origin="https://theirs.example"),
    ):
        pass
    for origin in ("https://ours.example:8443", server.url):
        with open_socket(server.endpoint, "/v3/watch", origin=origin) as watch:
            watch.send(CREATE)
            assert result(watch)["created"]


def test_the_server_stops_reading_from_a_websocket_client_that_reads_no_responses(server):
    ping = b"\x89\xfd" + bytes(4 + 125)
    with socket.create_connection(("127.0.0.1", server.client_port), 60) as raw:
        raw.sendall(HANDSHAKE)
        raw.settimeout(1)
        with pytest.raises(TimeoutError):  # noqa: PT012 - any of the sends may block
            for _ in range(1000):
                raw.sendall(ping * 1000)
        with Client(server.endpoint) as client:
            client.call(methods.STATUS)


def test_a_websocket_accepts_an_auth_token_as_a_subprotocol_but_not_as_a_cookie():
    with running(PYKVD, FLAGS) as server, Client(server.endpoint) as client:
        enable_auth(client)
        ((_, token),) = as_root(client)
        with open_socket(server.endpoint, "/v3/watch", subprotocols=["Bearer", token]) as watch:
            assert watch.subprotocol == "Bearer"
            watch.send(CREATE)
            assert "canceled" not in result(watch)
        cookie = {"Cookie": f"token={token}"}
        with open_socket(server.endpoint, "/v3/watch", additional_headers=cookie) as watch:
            watch.send(CREATE)
            assert "user name is empty" in result(watch)["cancel_reason"]


def test_a_server_stop_sends_an_error_message_and_closes_open_websockets():
    with (
        running(PYKVD) as server,
        open_socket(server.endpoint, "/v3/watch") as watch,
        open_socket(server.endpoint, "/v3/kv/put") as silent,
    ):
        assert server.stop() == 0
        for each in (watch, silent):
            assert "server stopped" in each.recv(60)
            assert close_code(each) == 1000
