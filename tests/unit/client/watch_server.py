"""A model of the server's side of a watch stream."""

from __future__ import annotations

from collections import deque

from pykvd.client import errors
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.pb import kv_pb2
from pykvd.pb import rpc_pb2 as rpc

BROKEN = CallError(Code.UNAVAILABLE, "connection lost")


class Server:
    """A history of keys, and the streams on which it tells about them."""

    def __init__(self) -> None:
        self.revision = 1
        self.history: list[tuple[int, bytes]] = []
        self.compacted = 0
        self.streams: list[ServerStream] = []
        self.is_etcds_proxy = False
        """Whether it numbers the watches itself, and lets confirmations overtake each other."""
        self.value = b""
        self.silent = False
        """Whether it does nothing, as a process that is stopped."""

    @property
    def live(self) -> list[ServerStream]:
        """The streams that are neither closed nor broken."""
        return [stream for stream in self.streams if not stream.over]

    def put(self, key: bytes) -> int:
        self.revision += 1
        self.history.append((self.revision, key))
        for stream in self.live:
            stream.tell(self.revision, key)
        return self.revision


class ServerStream:
    """One stream; what it has to say waits in `messages`."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.messages: deque[bytes] = deque()
        self.watches: dict[int, bytes] = {}
        self.accepted = 0
        self.over = False
        self.interrupted = False
        server.streams.append(self)

    def send(self, message: bytes, *, last: bool = False) -> None:
        request = rpc.WatchRequest.FromString(message)
        if request.HasField("cancel_request"):
            watch_id = request.cancel_request.watch_id
            if self.watches.pop(watch_id, None) is not None:
                self.say(rpc.WatchResponse(watch_id=watch_id, canceled=True))
            return
        server, create = self.server, request.create_request
        if create.key == b"ignored":
            self.accepted += 1
            return
        if create.key == b"forbidden":
            reason = errors.PermissionDenied.text
            refusal = rpc.WatchResponse(
                watch_id=-1, created=True, canceled=True, cancel_reason=reason
            )
            self.say(refusal)
            return
        watch_id = self.accepted if server.is_etcds_proxy else create.watch_id
        self.accepted += 1
        self.say(rpc.WatchResponse(watch_id=watch_id, created=True))
        if server.is_etcds_proxy:
            self.messages.rotate()
        if 0 < create.start_revision < server.compacted:
            self.say(
                rpc.WatchResponse(
                    watch_id=watch_id, canceled=True, compact_revision=server.compacted
                )
            )
            return
        self.watches[watch_id] = create.key
        for revision, key in server.history:
            if create.start_revision and revision >= create.start_revision and key == create.key:
                self.tell(revision, key, only=watch_id)

    def tell(self, revision: int, key: bytes, only: int | None = None) -> None:
        item = kv_pb2.KeyValue(key=key, mod_revision=revision, value=self.server.value)
        for watch_id, watched in self.watches.items():
            if watched == key and only in {None, watch_id}:
                self.say(rpc.WatchResponse(watch_id=watch_id, events=[kv_pb2.Event(kv=item)]))

    def say(self, response: rpc.WatchResponse) -> None:
        response.header.revision = self.server.revision
        self.messages.append(response.SerializeToString())

    def receive(self, deadline: float | None = None) -> bytes | None:
        raise NotImplementedError  # the test's driver does it

    def interrupt(self) -> None:
        self.interrupted = True

    def close(self) -> None:
        self.over = True
