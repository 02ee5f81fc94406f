"""The gateway's WebSockets behind the interface of a grpcio channel, for `Client`."""

import contextlib
import json
import threading
from collections.abc import Iterator
from itertools import islice

from google.protobuf import json_format
from google.protobuf.message_factory import GetMessageClass
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from pykvd.api.gateway.routes import find_method
from tests.harness.json_channel import PATHS, StatusError


def open_socket(endpoint: str, path: str, **options) -> ClientConnection:
    """An open WebSocket, for use in `with`."""
    settings = {"proxy": None, "max_size": None, "open_timeout": 60, "close_timeout": 1}
    return connect(f"ws://{endpoint}{path}", ping_interval=None, **settings, **options)


class SocketChannel:
    """Each call is one WebSocket."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._calls: list[_Call] = []

    def unary_unary(self, path: str, **_):
        call = self.unary_stream(path)
        return lambda *args, **options: list(call(*args, **options))[0]  # noqa: RUF015 - closes it

    def unary_stream(self, path: str, **_):
        call = self.stream_stream(path)
        return lambda request, **options: call([request], **options)

    def stream_stream(self, path: str, *_, **__):
        def call(requests, metadata=(), **_) -> _Call:
            self._calls.append(_Call(self._endpoint, path, requests, metadata))
            return self._calls[-1]

        def renew(requests, **options) -> Iterator:
            # A WebSocket has no half-close, so the server cannot end this stream.
            requests = list(requests)
            replies = call(requests, **options)
            yield from islice(replies, len(requests))
            replies.cancel()

        return renew if path.endswith("/LeaseKeepAlive") else call

    def close(self) -> None:
        for call in self._calls:
            call.cancel()


class _Call:
    """Sends the requests as they come, and iterates over the responses."""

    def __init__(self, endpoint: str, path: str, requests, metadata) -> None:
        self._method = find_method(*path.split("/")[1:])
        headers = {f"Grpc-Metadata-{name}": value for name, value in metadata}
        self._closing = contextlib.ExitStack()
        opening = open_socket(endpoint, PATHS[path], additional_headers=headers)
        self._socket = self._closing.enter_context(opening)
        threading.Thread(target=self._send, args=(requests,), daemon=True).start()

    def _send(self, requests) -> None:
        with contextlib.suppress(ConnectionClosed):
            for each in requests:
                self._socket.send(json_format.MessageToJson(each, preserving_proto_field_name=True))

    def __iter__(self) -> Iterator:
        return self

    def __next__(self):
        try:
            fields = json.loads(self._socket.recv(60))
        except ConnectionClosed:
            raise StopIteration from None
        if "error" in fields:
            raise StatusError(fields if "code" in fields else fields["error"])
        message = fields["result"] if self._method.server_streaming else fields
        return json_format.ParseDict(message, GetMessageClass(self._method.output_type)())

    def cancel(self) -> None:
        self._closing.close()
