"""Clients that send a frame of each request in turn, as grpc-go does, are delayed, not refused."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from h2.connection import H2Connection
from h2.events import DataReceived, PingAckReceived, StreamEnded

from pykvd.net.transport import Limits, Server, frame_message, pacing
from pykvd.net.transport import server as server_module
from pykvd.net.transport.budget import MemoryBudget
from tests.harness import eventually
from tests.integration.transport.service import ECHO, started

CHAT, FRAME = "/test.Test/Chat", 16_000


class Interleaver:
    """One connection; `answers` has the last message of each stream."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.h2 = H2Connection()
        self.h2.initiate_connection()
        self.unsent, self.answers, self.open, self.pongs = {}, {}, set(), 0

    def call(self, size, path=ECHO):
        number = self.h2.get_next_available_stream_id()
        headers = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "x")]
        self.h2.send_headers(number, [*headers, ("content-type", "application/grpc")])
        self.unsent[number] = memoryview(frame_message(bytes(size)))
        self.open.add(number)
        return number

    async def until(self, condition):
        while not condition():
            self._send()
            self.writer.write(self.h2.data_to_send())
            received = await asyncio.wait_for(self.reader.read(1 << 16), 30)
            assert received
            for event in self.h2.receive_data(received):
                if isinstance(event, DataReceived):
                    self.answers[event.stream_id] = event.data[5:]
                elif isinstance(event, StreamEnded):
                    assert event.stream_id in self.answers, "refused"
                    self.open.remove(event.stream_id)
                self.pongs += isinstance(event, PingAckReceived)

    def _send(self):
        window = self.h2.local_flow_control_window
        while number := next((each for each in self.unsent if window(each) > 0), 0):
            data, size = self.unsent.pop(number), min(FRAME, window(number))
            self.h2.send_data(number, bytes(data[:size]), end_stream=len(data) <= size)
            if len(data) > size:
                self.unsent[number] = data[size:]

    async def finish(self):
        await self.until(lambda: not self.open)


class Counting:
    def __init__(self, stream):
        self.stream = stream

    def message_received(self, message):
        self.stream.send(b"%d" % len(message))

    def half_closed(self):
        self.stream.finish()

    def closed(self): ...


@asynccontextmanager
async def connected(count=1, **settings):
    server = Server(
        unary={ECHO: lambda _, data: b"%d" % len(data)}, streams={CHAT: Counting}, **settings
    )
    async with started(server) as target:
        host, port = target.rsplit(":", 1)
        clients = [Interleaver(*await asyncio.open_connection(host, port)) for _ in range(count)]
        try:
            yield server, clients
        finally:
            for client in clients:
                client.writer.close()


@pytest.fixture(autouse=True)
def quick_ticks(monkeypatch):
    monkeypatch.setattr(server_module, "MAX_TICK_S", 0.25)


async def test_interleaved_requests_exceeding_the_request_buffer_limit_all_succeed():
    limits = Limits(max_buffered_request_bytes=4 << 20, connection_window_bytes=256 << 10)
    async with connected(limits=limits) as (_, [client]):
        settings = client.h2.remote_settings
        for _ in range(2):  # the windows are narrowed and restored twice
            numbers = [client.call(100_000) for _ in range(100)]
            await client.finish()
            assert {client.answers[each] for each in numbers} == {b"100000"}
            await client.until(lambda: settings.initial_window_size == limits.stream_window_bytes)


@pytest.mark.parametrize(("count", "calls", "size"), [(6, 50, 100_000), (20, 1, 1_500_000)])
async def test_concurrent_requests_that_together_exceed_the_memory_budget_all_get_responses(
    count, calls, size, monkeypatch
):
    # On a busy machine a tick would take these clients for stalled ones.
    monkeypatch.setattr(pacing.Pacing, "tick", lambda _: True)
    budget = MemoryBudget(12 << 20)
    async with connected(count, budget=budget) as (_, clients):
        for client in clients * calls:
            client.call(size)
        await asyncio.gather(*(client.finish() for client in clients))
    assert (budget.used, budget._promised, budget._lendable) == (0, 0, budget.limit // 4)


async def test_a_client_stalling_mid_request_does_not_block_other_clients_large_requests():
    budget = MemoryBudget(4 << 20)
    async with connected(2, budget=budget) as (_, [stalling, other]):
        # A tick may take the promise back before this client sees it, and the call then ends.
        while not budget._promised:
            stalling.call(2_000_000)
            await stalling.until(lambda: budget._promised or not stalling.open)
        other.call(1_500_000)
        await other.finish()


async def test_a_throttled_connection_serves_small_requests_and_delays_large_requests():
    async with connected() as (server, [client]):
        peer = "{}:{}".format(*client.writer.get_extra_info("sockname"))
        server.scheduler.hold(peer, True)
        settings = client.h2.remote_settings
        await client.until(lambda: settings.initial_window_size == pacing.NARROW_BYTES)
        large = [client.call(100_000) for _ in range(50)]
        medium = client.call(1000)
        passing = {client.call(100), client.call(100_000, CHAT)}
        client.h2.ping(bytes(8))
        await client.until(lambda: client.pongs and not passing & client.open)
        assert set(client.answers) == passing

        client.h2.reset_stream(large[0])
        del client.unsent[large[0]]
        client.open.remove(large[0])
        client.writer.write(client.h2.data_to_send())
        await eventually(lambda: server.statistics().streams_open == 50)

        server.scheduler.hold(peer, False)
        await client.finish()
        assert list(client.answers)[len(passing)] == medium
