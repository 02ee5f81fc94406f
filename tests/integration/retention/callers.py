"""The ways to a member, with calls that may be left at any point.

`start` begins a call; with `whole=False` it sends only a part of the request. `outcome` waits for
the end, or for the first message of an endless stream. `cancel` tells the server, `drop` does not.
"""

import asyncio
import base64
import json
import socket
import struct
import time
from collections import Counter
from concurrent.futures import CancelledError
from contextlib import suppress
from http.client import HTTPResponse
from types import SimpleNamespace
from typing import NamedTuple

from google.protobuf import json_format
from google.protobuf.message import Message
from h2 import events
from h2.connection import H2Connection
from h2.exceptions import StreamClosedError

from pykvd.client.transport import CallError
from pykvd.common.etcd.protowire import varint
from pykvd.net.transport.client_connection import ClientConnection
from pykvd.server.loop_transport import LoopTransport
from tests.harness.json_channel import PATHS

PATIENCE_S = 60.0
ENDLESS = ("/Watch", "/Observe")
PADDING = 20_000
"""Bytes beside the mark, so that a request takes several frames."""


class Request(NamedTuple):
    """What to send: `mark` goes into a field that the server does not know."""

    path: str
    message: Message
    mark: bytes
    is_stream: bool
    token: str = ""
    timeout: float = PATIENCE_S
    malformed: bool = False

    def binary(self):
        unknown = self.mark + bytes(PADDING)
        field = varint(1000 << 3 | 2) + varint(len(unknown) + self.malformed) + unknown
        return self.message.SerializeToString() + field

    def json(self):
        fields = json_format.MessageToDict(self.message) | {"unknown": self.mark.decode()}
        return json.dumps(fields).encode()[: -1 if self.malformed else None] + b" " * PADDING

    @property
    def metadata(self):
        return (("token", self.token),) if self.token else ()

    @property
    def headers(self):
        return {"Authorization": self.token, "Grpc-Timeout": f"{round(1000 * self.timeout)}m"}


def _connect(endpoint):
    host, _, port = endpoint.rpartition(":")
    link = socket.socket()
    link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    link.settimeout(PATIENCE_S)
    link.connect((host, int(port)))
    return link


def _reset(link):
    with suppress(OSError):
        link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    link.close()


class Grpc:
    """All calls on one HTTP/2 connection."""

    def __init__(self, endpoint):
        self._link, self._h2 = _connect(endpoint), ClientConnection(endpoint)

    @staticmethod
    def serves(path):
        return True

    def start(self, request, *, whole=True):
        call = self._h2.start(request.path, request.metadata, request.headers["Grpc-Timeout"])
        is_endless = request.path.endswith(ENDLESS)
        # Without the end of its stream a unary request waits too.
        self._h2.send(call, request.binary(), last=whole and not is_endless)
        self._flush()
        return call, is_endless

    def outcome(self, started):
        call, is_endless = started
        while call.code is None and not (is_endless and call.messages):
            while call.messages:
                self._h2.take(call)
            self._flush()
            self._h2.receive(self._link.recv(1 << 20))
        self._flush()
        return not call.code

    def wait_for_end(self, started):
        """Read the socket until the server has ended a call, but take none of its messages."""
        while started[0].code is None:
            self._h2.receive(self._link.recv(1 << 20))
            self._flush()

    def cancel(self, started):
        self._h2.cancel(started[0])
        self._flush()

    def drop(self):
        _reset(self._link)

    def _flush(self):
        self._link.sendall(b"".join(self._h2.take_output()))


class Http:
    """Each call on a connection of its own, which stays open."""

    def __init__(self, endpoint):
        self._endpoint, self._links = endpoint, []

    @staticmethod
    def serves(path):
        return path in PATHS

    def _send(self, line, headers, body, *, whole):
        self._links.append(link := _connect(self._endpoint))
        lines = [f"{line} HTTP/1.1", f"Host: {self._endpoint}"]
        lines += [f"{name}: {value}" for name, value in headers.items() if value]
        link.sendall("\r\n".join([*lines, "", ""]).encode() + body[: None if whole else -1])
        return link

    def start(self, request, *, whole=True):
        body = request.json()
        headers = request.headers | {"Content-Length": len(body)}
        return self._send(f"POST {PATHS[request.path]}", headers, body, whole=whole), request

    def outcome(self, started):
        link, request = started
        with HTTPResponse(link) as response:
            response.begin()
            body = response.readline() if request.path.endswith(ENDLESS) else response.read()
            return response.status < 300 and not body.startswith(b'{"error"')

    def cancel(self, started):
        started[0].close()

    def drop(self):
        for link in self._links:
            _reset(link)


class Http2(Grpc):
    """The JSON gateway, with all calls on one HTTP/2 connection."""

    serves = staticmethod(Http.serves)

    def __init__(self, endpoint):
        self._link, self._h2, self._endpoint = _connect(endpoint), H2Connection(), endpoint
        self._h2.initiate_connection()
        self._h2.increment_flow_control_window(1 << 30)
        self._is_ok, self._unread, self._ended = {}, Counter(), set()

    def start(self, request, *, whole=True):
        number, target = self._h2.get_next_available_stream_id(), PATHS[request.path]
        head = {":method": "POST", ":scheme": "http", ":authority": self._endpoint, ":path": target}
        self._h2.send_headers(number, (head | request.headers).items())
        while self._h2.local_flow_control_window(number) < len(body := request.json().rstrip()):
            self._receive()
        self._h2.send_data(number, body, end_stream=whole)
        self._flush()
        return number, request.path.endswith(ENDLESS)

    def outcome(self, started):
        number, is_endless = started
        while number not in self._ended and not (is_endless and self._unread[number]):
            if self._unread[number]:
                self._h2.increment_flow_control_window(self._unread.pop(number), number)
            self._receive()
        return self._is_ok.get(number, False)

    def _receive(self):
        self._flush()
        for event in self._h2.receive_data(self._link.recv(1 << 20)):
            if isinstance(event, events.ResponseReceived):
                self._is_ok[event.stream_id] = dict(event.headers)[b":status"] == b"200"
            elif isinstance(event, events.DataReceived):
                self._unread[event.stream_id] += event.flow_controlled_length
            elif isinstance(event, events.StreamEnded | events.StreamReset):
                self._ended.add(event.stream_id)

    def cancel(self, started):
        with suppress(StreamClosedError):
            self._h2.reset_stream(started[0])
        self._flush()

    def _flush(self):
        self._link.sendall(self._h2.data_to_send())


class V2(Http):
    """The `path` of a request is its line, and its `message` a form."""

    def start(self, request, *, whole=True):
        form = f"{request.message}&{'ttl=x&' * request.malformed}unknown=".encode() + request.mark
        login = base64.b64encode(request.token.encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Length": len(form)}
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        return self._send(request.path, headers, form, whole=whole), request


class WebSocket(Http):
    """Each call on a WebSocket."""

    def start(self, request, *, whole=True):
        upgrade = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": 13}
        headers = request.headers | upgrade | {"Sec-WebSocket-Key": "A" * 22 + "=="}
        link = self._send(f"GET {PATHS[request.path]}", headers, b"", whole=True)
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += link.recv(1)
        body = request.json()
        with suppress(OSError):  # refused already
            link.sendall(
                struct.pack(">BBHI", 0x81, 0xFE, len(body), 0) + body[: None if whole else -1]
            )
        return link, request

    def outcome(self, started):
        link, request = started
        is_ok = False
        with link.makefile("rb") as frames, suppress(OSError):
            while (head := frames.read(2)) and head[0] != 0x88:
                size = (
                    head[1] if head[1] < 126 else int.from_bytes(frames.read(2 + 6 * (head[1] & 1)))
                )
                body = frames.read(size)
                if head[0] & 0xF:
                    is_ok = b'"error"' not in body[:10]
                if request.path.endswith((*ENDLESS, "KeepAlive")):
                    break
        return is_ok

    def cancel(self, started):
        with suppress(OSError):
            started[0].sendall(b"\x88\x80\0\0\0\0")
        started[0].close()


class InProcess:
    """The transport of a client on the loop of an embedded server."""

    serves = staticmethod(Grpc.serves)

    def __init__(self, server):
        self._loop, self._transport = server.in_process.loop, LoopTransport(server)
        self._started = []

    def start(self, request, *, whole=True):
        started = SimpleNamespace(wanted=asyncio.Event())
        started.future = asyncio.run_coroutine_threadsafe(
            self._call(request, whole, started.wanted), self._loop
        )
        self._started.append(started)
        return started

    async def _call(self, request, whole, wanted):
        transport, deadline = self._transport, time.monotonic() + request.timeout
        with suppress(CallError, TimeoutError, asyncio.CancelledError):
            if not request.is_stream:
                await transport.unary(request.path, request.binary(), deadline, request.metadata)
                return True
            stream = await transport.stream(request.path, deadline, request.metadata)
            try:
                is_endless = request.path.endswith(ENDLESS)
                stream.send(request.binary(), last=whole and not is_endless)
                await wanted.wait()
                while await stream.receive(deadline) is not None and not is_endless:
                    pass
                return True
            finally:
                stream.close()
        return False

    def outcome(self, started):
        self._loop.call_soon_threadsafe(started.wanted.set)
        return started.future.result()

    def cancel(self, started):
        started.future.cancel()

    def drop(self):
        asyncio.run_coroutine_threadsafe(self._transport.close(), self._loop).result()
        while self._started:
            with suppress(CancelledError):
                self.outcome(self._started.pop())
