"""The JSON gateway behind the interface of a grpcio channel, so that `Client` can use it."""

import contextlib
import http.client
import json
import queue
import socket
import threading
from collections.abc import Iterator
from itertools import count

import grpc
from google.protobuf import json_format
from google.protobuf.message_factory import GetMessageClass

from pykvd.api.gateway.routes import ROUTES, find_method
from pykvd.pb import rpc_pb2

#: The first route of each method.
PATHS = {f"/{service}/{name}": path for path, (service, name) in reversed(ROUTES.items())}
WATCH = "/etcdserverpb.Watch/Watch"
CODES = {status.value[0]: status for status in grpc.StatusCode}


class StatusError(grpc.RpcError):
    """An error in a JSON answer."""

    def code(self) -> grpc.StatusCode:
        return CODES[self.args[0]["code"]]

    def details(self) -> str:
        return self.args[0]["message"]


class JsonChannel:
    """Each call is one HTTP request. `routes` has the URL path of each method."""

    def __init__(self, endpoint: str, routes: dict[str, str] = PATHS) -> None:
        self._endpoint = endpoint
        self._routes = routes

    def post(self, path: str, requests, metadata=()) -> http.client.HTTPConnection:
        """Send requests in one body."""
        body = "".join(
            json_format.MessageToJson(each, preserving_proto_field_name=True) for each in requests
        )
        headers = {f"Grpc-Metadata-{name}": value for name, value in metadata}
        connection = http.client.HTTPConnection(self._endpoint, timeout=60)
        connection.request("POST", self._routes[path], body, headers)
        return connection

    def unary_unary(self, path: str, **_):
        call = self.unary_stream(path)
        return lambda *args, **options: list(call(*args, **options))[0]  # noqa: RUF015 - closes it

    def unary_stream(self, path: str, **_):
        call = self.stream_stream(path)
        return lambda request, **options: call([request], **options)

    def stream_stream(self, path: str, **_):
        if path == WATCH:
            return lambda requests, metadata: _Watches(self, requests, metadata)
        return lambda requests, metadata=(), **_: replies(path, self.post(path, requests, metadata))

    def close(self) -> None:
        """Nothing stays open between calls."""


def replies(path: str, connection: http.client.HTTPConnection) -> Iterator:
    """The messages of an answer; raises StatusError."""
    method = find_method(*path.split("/")[1:])
    with contextlib.closing(connection), connection.getresponse() as response:
        for line in response:
            fields = json.loads(line)
            if "error" in fields:
                raise StatusError(fields if "code" in fields else fields["error"])
            message = fields["result"] if method.server_streaming else fields
            yield json_format.ParseDict(message, GetMessageClass(method.output_type)())


class _Watches:
    """A watch stream. A body cannot be continued, so each create is a request with its own id."""

    def __init__(self, channel: JsonChannel, requests, metadata) -> None:
        self._heard: queue.Queue = queue.Queue(1)
        self._sockets: list[socket.socket] = []
        self._cancelled = False
        threading.Thread(target=self._create, args=(channel, requests, metadata)).start()

    def _create(self, channel: JsonChannel, requests, metadata) -> None:
        ids = count()
        for request in requests:
            assert request.HasField("create_request"), "JSON cannot send this to an open stream"
            connection = channel.post(WATCH, [request], metadata)
            self._sockets.append(connection.sock)
            responses = replies(WATCH, connection)
            created: rpc_pb2.WatchResponse = next(responses)
            created.watch_id = -1 if created.canceled else next(ids)
            self._put(created)
            threading.Thread(target=self._read, args=(responses, created.watch_id)).start()

    def _read(self, responses: Iterator, watch_id: int) -> None:
        with contextlib.suppress(OSError, ValueError, http.client.HTTPException, StatusError):
            for response in responses:
                response.watch_id = watch_id
                self._put(response)

    def _put(self, response: rpc_pb2.WatchResponse) -> None:
        with contextlib.suppress(queue.Full):
            self._heard.put(response, block=not self._cancelled)

    def __iter__(self) -> Iterator[rpc_pb2.WatchResponse]:
        while not self._cancelled and (response := self._heard.get()) is not None:
            yield response

    def cancel(self) -> None:
        self._cancelled = True
        for each in self._sockets:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
        with self._heard.mutex:  # release the reader and all writers
            self._heard.maxsize = 0
            self._heard.not_full.notify_all()
        self._heard.put(None)
