"""A link with a long round trip and little bandwidth, such as a satellite's. It loses nothing."""

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from threading import Event, Lock, Thread

from tests.harness.listener import listening, shut_down

ROUND_TRIP = 0.7
BITS_PER_SECOND = 10e6
_READ_BYTES = 1 << 14


class Direction:
    """One direction of a link. All connections share its bandwidth."""

    def __init__(self, bits_per_second: float) -> None:
        self._bits_per_second = bits_per_second
        self._lock = Lock()
        self._busy_until = 0.0
        self.bytes = 0
        """How many bytes have entered."""

    def transmit(self, size: int) -> float:
        """Queue that many bytes, and return the time at which the last one has been sent."""
        with self._lock:
            self.bytes += size
            start = max(self._busy_until, time.monotonic())
            self._busy_until = start + 8 * size / self._bits_per_second
            return self._busy_until


class SlowLink:
    """A relay to one server. Clients connect to `endpoint`."""

    endpoint: str

    def __init__(self, server: str, round_trip: float, bits_per_second: float) -> None:
        host, _, port = server.rpartition(":")
        self._server = host, int(port)
        self.round_trip = round_trip
        """Seconds; a test may change it at any time."""
        self.requests = Direction(bits_per_second)
        self.responses = Direction(bits_per_second)
        self.connections = 0
        """How many connections were dialled, including refused ones."""
        self.accepts = True
        """If false, new connections are closed at once, as by a load balancer that drains."""
        self._flowing = Event()
        self._flowing.set()
        self._accepting = Event()
        self._accepting.set()
        self._clients: list[socket.socket] = []

    def cut(self) -> None:
        """End the connections that are open."""
        shut_down(*self._clients)

    @contextmanager
    def hung_dials(self) -> Iterator[None]:
        """Let new connections wait during the block."""
        self._accepting.clear()
        try:
            yield
        finally:
            self._accepting.set()

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """Hold all bytes back during the block, and deliver them afterwards."""
        self._flowing.clear()
        try:
            yield
        finally:
            self._flowing.set()

    def relay(self, client: socket.socket) -> None:
        """Serve one connection until either side ends it."""
        self.connections += 1
        self._clients.append(client)
        if not self.accepts:
            return
        self._accepting.wait()
        time.sleep(self.round_trip)  # TCP's handshake
        with socket.create_connection(self._server) as server:
            responding = Thread(target=self._carry, args=(server, client, self.responses))
            responding.start()
            self._carry(client, server, self.requests)
            responding.join()

    def _carry(self, source: socket.socket, target: socket.socket, direction: Direction) -> None:
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        in_flight: SimpleQueue[tuple[float, bytes] | None] = SimpleQueue()
        delivering = Thread(target=self._deliver, args=(in_flight, target))
        delivering.start()
        with suppress(OSError):
            while data := source.recv(_READ_BYTES):
                sent = direction.transmit(len(data))
                in_flight.put((sent + self.round_trip / 2, data))
                _sleep_until(sent)
        in_flight.put(None)
        delivering.join()
        shut_down(source, target)

    def _deliver(
        self, in_flight: SimpleQueue[tuple[float, bytes] | None], target: socket.socket
    ) -> None:
        with suppress(OSError):
            for arrival, data in iter(in_flight.get, None):
                _sleep_until(arrival)
                self._flowing.wait()
                target.sendall(data)


@contextmanager
def slow_link(
    server: str, round_trip: float = ROUND_TRIP, bits_per_second: float = BITS_PER_SECOND
) -> Iterator[SlowLink]:
    """Run a slow link to the server at this `host:port`."""
    link = SlowLink(server, round_trip, bits_per_second)
    with listening(link.relay) as port:
        link.endpoint = f"127.0.0.1:{port}"
        yield link


def _sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))
