"""Clients on real HTTP/2 connections, so that flow control acts on virtual time."""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING

from pykvd.common.etcd import methods
from pykvd.net.transport.client_connection import ClientConnection
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from pykvd.net.transport import Server
    from pykvd.net.transport.client_call import Call
    from tests.simulation.simulator.member import Process

READ_BYTES = 256 << 10
NEAR_SECONDS = 0.00005
TTL = 3


def listen(process: Process) -> Server:
    """Put the transport in front of a member."""
    server = process.offered.listener(process.node.scheduler)
    server.time = process.loop.time
    process.loop.run(server._start)
    return server


class Wire:
    """One connection, and the server's socket. It has the network's delay and loses nothing."""

    def __init__(self, process: Process, server: Server, port: int = 1) -> None:
        self._process, self._world, self._port = process, process.world, port
        self._client = ClientConnection("simulated")
        self._protocol = server._make_protocol()
        self._arrivals = {"server": 0.0, "client": 0.0}
        #: Bytes a second from the client.
        self.bandwidth = inf
        #: Whether the client is beside its member, without the network's delay.
        self.near = False
        self.errors: list[str] = []
        self.pending = 0
        process.loop.run(lambda: self._protocol.connection_made(self))

    def call(self, path: str, request: Message, then: Callable[[bytes], object] = len) -> None:
        """Make a unary call."""

        def changed() -> None:
            if call.code is not None:
                self.pending -= 1
                if call.code:
                    self.errors.append(call.text)
                else:
                    then(call.messages[0])

        call = self._client.start(path, (), "")
        call.changed = changed
        self.pending += 1
        self._client.send(call, request.SerializeToString(), last=True)
        self._flush()

    def put(self, key: bytes, size: int, then: Callable[[bytes], object] = len) -> None:
        """Put a value of that size."""
        self.call(methods.PUT.path, rpc.PutRequest(key=key, value=bytes(size)), then)

    def stream(self, path: str, heard: Callable[[bytes], object]) -> Callable[[Message], None]:
        """Open a stream; returns what sends on it."""

        def changed() -> None:
            while call.messages:
                heard(self._client.take(call))
            if call.code is not None:
                self.errors.append(call.text)

        call = self._client.start(path, (), "")
        call.changed = changed
        return partial(self._send, call)

    def _send(self, call: Call, message: Message) -> None:
        self._client.send(call, message.SerializeToString())
        self._flush()

    def _flush(self) -> None:
        data = b"".join(self._client.take_output())
        for at in range(0, len(data), READ_BYTES):
            piece = data[at : at + READ_BYTES]
            read = partial(self._process.loop.run, partial(self._protocol.data_received, piece))
            self._carry("server", read, len(piece) / self.bandwidth)

    def _carry(self, to: str, arrive: Callable[[], None], seconds: float = 0.0) -> None:
        delay = NEAR_SECONDS if self.near else self._world.network.conditions.delay
        when = self._world.scheduler.now + delay
        self._arrivals[to] = when = max(when, self._arrivals[to]) + seconds
        self._world.scheduler.at(when, arrive)

    def _receive(self, data: bytes) -> None:
        self._client.receive(data)
        self._flush()

    # The server's socket. It has no `pause_reading`: the server must read all the time.

    def write(self, data: bytes) -> None:
        """Send to the client."""
        self._carry("client", partial(self._receive, bytes(data)))

    def get_extra_info(self, name: str, default: object = None) -> object:
        """Only the address is known."""
        return ("10.0.0.1", self._port) if name == "peername" else default

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        """There is no buffer."""

    def get_write_buffer_size(self) -> int:
        """There is no buffer."""
        return 0


class Chores:
    """What a program does beside its bulk writes: renews a lease, reads, and watches its Puts."""

    def __init__(self, wire: Wire, process: Process) -> None:
        self._wire, self._scheduler = wire, process.world.scheduler
        self.stopped = False
        self.ttls: list[int] = []
        #: Seconds from each request to its answer or event.
        self.seconds: dict[str, list[float]] = {"renewal": [], "get": [], "put": [], "event": []}
        self._asked: dict[str, list[float]] = {name: [] for name in self.seconds}
        self._renew = wire.stream(methods.LEASE_KEEP_ALIVE.path, self._renewed)
        watch = wire.stream(methods.WATCH.path, self._watched)
        watch(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"chore")))
        grant = rpc.LeaseGrantRequest(ID=1, TTL=TTL)
        wire.call(methods.LEASE_GRANT.path, grant, lambda _: self._act())

    def _act(self) -> None:
        if self.stopped:
            return
        self._scheduler.after(0.25, self._act)
        for asked in self._asked.values():
            asked.append(self._scheduler.now)
        self._renew(rpc.LeaseKeepAliveRequest(ID=1))
        get = rpc.RangeRequest(key=b"absent")
        self._wire.call(methods.RANGE.path, get, lambda _: self._answered("get"))
        self._wire.put(b"chore", 2000, lambda _: self._answered("put"))

    def _answered(self, name: str) -> None:
        self.seconds[name].append(self._scheduler.now - self._asked[name].pop(0))

    def _renewed(self, message: bytes) -> None:
        self.ttls.append(rpc.LeaseKeepAliveResponse.FromString(message).TTL)
        self._answered("renewal")

    def _watched(self, message: bytes) -> None:
        for _ in rpc.WatchResponse.FromString(message).events:
            self._answered("event")

    @property
    def done(self) -> bool:
        """Whether nothing waits for an answer."""
        return not any(self._asked.values())
