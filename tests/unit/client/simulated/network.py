"""Calls between a client and the simulated cluster, and what can happen to them on the way."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

from pykvd.client.transport import CallError
from pykvd.common import methods
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.simulated.store import Store, within

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from tests.simulation.simulator.loop import Scheduler


class Faults(NamedTuple):
    """How likely each fault is, for each message; delays are in seconds."""

    refused: float = 0.0
    """The member cannot be reached; nothing is sent."""
    answer_lost: float = 0.0
    """The request is carried out, and the connection is lost before the answer."""
    request_lost: float = 0.0
    """The connection is lost before the request is read."""
    late: float = 0.0
    """The connection is lost; the member carries the request out long after that."""
    silent: float = 0.0
    """As `late`, but the connection stays, and no answer comes."""
    latest: float = 20.0
    """The longest delay of a late request."""
    latency: float = 0.01
    """The longest way of a message that meets no fault."""


class Network:
    """All members with the state that they share, and the state of each connection."""

    def __init__(self, scheduler: Scheduler, rng: random.Random, *, identifies: bool) -> None:
        self._scheduler = scheduler
        self._rng = rng
        self.store = Store(lambda: scheduler.now, identifies=identifies)
        self.faults = Faults()
        self.frozen: set[str] = set()
        """Members that take everything and answer nothing."""
        self._held: dict[str, list[Callable[[], None]]] = {}
        self.log: list[str] = []
        """What happened, for a run that failed."""

    def thaw(self, endpoint: str) -> None:
        """Let a frozen member go on: it carries out all that it was sent."""
        self.frozen.discard(endpoint)
        for work in self._held.pop(endpoint, []):
            work()

    def delay(self) -> float:
        """How long a message takes."""
        return self._rng.uniform(0, self.faults.latency)

    def after(self, seconds: float, work: Callable[[], None]) -> None:
        """Do something later, whatever becomes of the client."""
        self._scheduler.after(seconds, work)

    def at_member(self, endpoint: str, work: Callable[[], None]) -> None:
        """Do something as soon as a member is not frozen."""
        if endpoint in self.frozen:
            self._held.setdefault(endpoint, []).append(work)
        else:
            work()

    def note(self, text: str) -> None:
        """Keep a line for the log."""
        self.log.append(f"{self._scheduler.now:9.4f} {text}")

    def fate(self) -> str:
        """Draw what happens to the next message."""
        draw = self._rng.random()
        for name in ("refused", "answer_lost", "request_lost", "late", "silent"):
            draw -= getattr(self.faults, name)
            if draw < 0:
                return name
        return ""

    def lateness(self) -> float:
        """How late a late message is."""
        return self._rng.uniform(0, self.faults.latest)


class SimulatedTransport:
    """An `AsyncTransport` to one member."""

    def __init__(self, network: Network, endpoint: str, loop: Any) -> None:
        self._network = network
        self._endpoint = endpoint
        self._loop = loop
        self._closed = False
        self._waiting: set[asyncio.Future[Any]] = set()
        self._streams: set[SimulatedStream] = set()

    async def unary(self, path: str, request: bytes, deadline: float, metadata: object) -> bytes:
        """See `AsyncTransport.unary`."""
        del metadata
        if self._closed:
            raise CallError(Code.CANCELLED, "closed", sent=False)
        network, reply = self._network, self._loop.create_future()
        fate = network.fate()
        name = path.rpartition("/")[2]
        network.note(f"{name} to {self._endpoint} {fate}")
        if fate == "refused":
            raise CallError(Code.UNAVAILABLE, "connection refused", sent=False)

        def apply() -> None:
            try:
                answer: object = network.store.call(path, request)
            except CallError as failure:
                answer = failure
            network.note(f"{name} applied {fate} -> {network.store.revision}")
            if not fate and not self._closed:
                network.after(network.delay(), lambda: self._answer(reply, answer))

        if fate != "request_lost":
            late = network.lateness() if fate in {"late", "silent"} else network.delay()
            network.after(late, lambda: network.at_member(self._endpoint, apply))
        if fate in {"answer_lost", "request_lost", "late"}:
            lost = CallError(Code.UNAVAILABLE, "the connection was lost")
            network.after(2 * network.faults.latency, lambda: self._answer(reply, lost))
        self._waiting.add(reply)
        timer = self._loop.call_at(deadline, self._answer, reply, _late())
        try:
            result: bytes = await reply
            return result
        finally:
            timer.cancel()
            self._waiting.discard(reply)

    def _answer(self, reply: asyncio.Future[Any], answer: object) -> None:
        def settle() -> None:
            if not reply.done():
                if isinstance(answer, BaseException):
                    reply.set_exception(answer)
                else:
                    reply.set_result(answer)

        self._loop.call_soon(settle)

    async def stream(self, path: str, deadline: float, metadata: object) -> SimulatedStream:
        """See `AsyncTransport.stream`."""
        del metadata
        if self._closed:
            raise CallError(Code.CANCELLED, "closed", sent=False)
        await asyncio.sleep(self._network.delay())
        if self._network.fate() == "refused":
            raise CallError(Code.UNAVAILABLE, "connection refused", sent=False)
        del deadline
        kind = KeepAliveStream if path == methods.LEASE_KEEP_ALIVE.path else WatchStream
        stream = kind(self._network, self._endpoint, self._loop)
        self._streams.add(stream)
        return stream

    async def close(self) -> None:
        """See `AsyncTransport.close`."""
        self._closed = True
        for reply in list(self._waiting):
            self._answer(reply, CallError(Code.CANCELLED, "closed"))
        for stream in self._streams:
            stream.close()


def _late() -> CallError:
    return CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")


class SimulatedStream:
    """An `AsyncStream`; the kinds say what a member does with a message."""

    def __init__(self, network: Network, endpoint: str, loop: Any) -> None:
        self._network = network
        self._endpoint = endpoint
        self._loop = loop
        self._ready: deque[bytes | CallError] = deque()
        self._wakes = asyncio.Event()
        self._interrupted = False
        self.over = False

    def send(self, message: bytes, *, last: bool = False) -> None:
        """See `AsyncStream.send`."""
        del last
        network = self._network
        if network.fate():
            lost = CallError(Code.UNAVAILABLE, "the connection was lost")
            network.after(2 * network.faults.latency, lambda: self.put(lost))
            return

        def arrive() -> None:
            if not self.over:
                self.handle(message)

        network.after(network.delay(), lambda: network.at_member(self._endpoint, arrive))

    def handle(self, message: bytes) -> None:
        """Do what the client asks."""
        raise NotImplementedError

    def put(self, message: bytes | CallError) -> None:
        """Hand something to the client."""

        def hand_over() -> None:
            self._ready.append(message)
            self._wakes.set()

        self._loop.call_soon(hand_over)

    async def receive(self, deadline: float | None = None) -> bytes | None:
        """See `AsyncStream.receive`."""
        while not self._ready and not self._interrupted:
            self._wakes.clear()
            left = None if deadline is None else max(0.0, deadline - self._loop.time())
            async with asyncio.timeout(left):
                await self._wakes.wait()
        if not self._ready:
            self._interrupted = False
            raise TimeoutError("interrupted")
        message = self._ready[0]
        if isinstance(message, CallError):
            self.over = True
            raise CallError(message.code, message.message, sent=message.sent)
        self._ready.popleft()
        return message

    def interrupt(self) -> None:
        """See `AsyncStream.interrupt`."""
        self._interrupted = True
        self._wakes.set()

    def close(self) -> None:
        """See `AsyncStream.close`."""
        if not self.over:
            self.over = True
            self._ready.append(CallError(Code.CANCELLED, "closed"))
            self._wakes.set()


class KeepAliveStream(SimulatedStream):
    """Renews leases."""

    def handle(self, message: bytes) -> None:
        """Answer with the time to live."""
        number = rpc.LeaseKeepAliveRequest.FromString(message).ID
        ttl = self._network.store.renew(number)
        answer = rpc.LeaseKeepAliveResponse(ID=number, TTL=ttl).SerializeToString()
        self._network.after(self._network.delay(), lambda: self.put(answer))


class WatchStream(SimulatedStream):
    """Tells about changes, each after the way that it takes."""

    def __init__(self, network: Network, endpoint: str, loop: Any) -> None:
        super().__init__(network, endpoint, loop)
        self._watches: dict[int, tuple[rpc.WatchCreateRequest, int]] = {}
        """What is watched, and the length of the history that was looked at."""
        self._made = 0
        network.store.changed.append(self._tell)

    def handle(self, message: bytes) -> None:
        """Start or end a watch."""
        request = rpc.WatchRequest.FromString(message)
        if request.HasField("cancel_request"):
            self._watches.pop(request.cancel_request.watch_id, None)
            return
        create, store = request.create_request, self._network.store
        number, self._made = self._made, self._made + 1
        self._watches[number] = create, 0 if create.start_revision else len(store.history)
        created = rpc.WatchResponse(watch_id=number, created=True)
        created.header.revision = store.revision
        self._send(created)
        self._tell()

    def _tell(self) -> None:
        if self.over:
            self._network.store.changed.remove(self._tell)
            return
        self._network.at_member(self._endpoint, self._look)

    def _look(self) -> None:
        store = self._network.store
        for number, (create, seen) in list(self._watches.items()):
            events = [
                event
                for event in store.history[seen:]
                if within(event.kv.key, create.key, create.range_end)
                and event.kv.mod_revision >= create.start_revision
                and event.type not in create.filters
            ]
            self._watches[number] = create, len(store.history)
            if events:
                answer = rpc.WatchResponse(watch_id=number, events=events)
                answer.header.revision = store.revision
                self._send(answer)

    def _send(self, response: rpc.WatchResponse) -> None:
        # In order: all on the way take equally long.
        data = response.SerializeToString()
        self._network.after(self._network.faults.latency, lambda: self.put(data))
