"""Sockets of every bad kind, against a server with short limits on this loop."""

import asyncio
import time
from contextlib import suppress
from dataclasses import replace

import pytest

from pykvd.net.http import Exchange, HttpLimits, Response
from pykvd.net.transport.budget import MemoryBudget
from tests.harness import eventually
from tests.integration.http.serving import Connection, echo, serving

SHORT = HttpLimits(
    max_head_bytes=2048,
    max_body_bytes=1000,
    max_pipelined_bytes=4096,
    head_timeout=0.2,
    body_timeout=0.2,
    idle_timeout=0.2,
    write_timeout=0.2,
    half_closed_timeout=0.2,
    linger=0.2,
    high_water=64 << 10,
    low_water=16 << 10,
)
PATIENT = replace(
    SHORT, head_timeout=60, body_timeout=60, idle_timeout=60, write_timeout=60, linger=60
)
GET = b"GET /echo HTTP/1.1\r\nHost: h\r\n\r\n"


class Held:
    """A handler that answers when told to."""

    def __init__(self) -> None:
        self.exchanges: list[Exchange] = []
        self.gone = 0

    def __call__(self, exchange: Exchange) -> None:
        self.exchanges.append(exchange)
        exchange.on_gone = self._left

    def _left(self) -> None:
        self.gone += 1


@pytest.mark.parametrize(
    "opening",
    [
        b"GET /e",
        b"GET /echo HTTP/1.1\r\nHost:",
        b"POST /echo HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nabc",
        b"POST /echo HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab",
    ],
)
async def test_a_client_that_sends_too_slowly_gets_408_and_is_disconnected(opening: bytes) -> None:
    async with serving({"/echo": echo}, SHORT) as (address, http):
        with Connection(address) as client:
            client.send(opening)
            answer = await asyncio.to_thread(client.rest)
        assert answer.startswith(b"HTTP/1.1 408 ")
        assert b'"error":' in answer
        await eventually(lambda: http.connections == 0)


@pytest.mark.parametrize(
    ("opening", "drop"), [(b"GET /echo HTTP/1.1\r\nHost: h\r\nX: ", b"x"), (b"\r\n", b"\r\n")]
)
async def test_trickling_bytes_does_not_extend_the_request_timeout(opening, drop) -> None:
    async with serving({"/echo": echo}, SHORT) as (address, http):
        with Connection(address) as client:
            client.send(opening)
            await eventually(lambda: http.connections == 1)
            async with asyncio.timeout(10):
                while http.connections:
                    with suppress(OSError):
                        client.send(drop)
                    await asyncio.sleep(0.02)


async def test_an_idle_keep_alive_connection_is_closed_after_the_timeout() -> None:
    async with serving({"/echo": echo}, SHORT) as (address, http):
        with Connection(address) as client:
            answer = await asyncio.to_thread(client.request, "POST", "/echo", b"x")
            assert answer.body == b"x"
            assert await asyncio.to_thread(client.rest) == b""
        await eventually(lambda: http.connections == 0)


async def test_a_client_that_never_reads_its_response_is_disconnected() -> None:
    def flood(exchange: Exchange) -> None:
        exchange.respond(Response(200, (), bytes(32 << 20)))

    async with serving({"/flood": flood}, SHORT) as (address, http):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/flood"))
            await eventually(lambda: http.connections == 1)
            await eventually(lambda: http.connections == 0)


async def test_a_slow_reader_gets_the_whole_large_response() -> None:
    size = 4 << 20

    def flood(exchange: Exchange) -> None:
        exchange.respond(Response(200, (), bytes(size)))

    async with serving({"/flood": flood}, PATIENT) as (address, _):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/flood"))
            answer = await asyncio.to_thread(client.answer)
            assert len(answer.body) == size


async def test_a_streamed_response_signals_congestion_until_the_client_reads() -> None:
    held = Held()
    async with serving({"/held": held}, PATIENT) as (address, _):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/held"))
            await eventually(lambda: bool(held.exchanges))
            (exchange,) = held.exchanges
            writable = asyncio.Event()
            exchange.on_writable = writable.set
            exchange.begin(200, ())
            while not exchange.congested:
                exchange.write(bytes(64 << 10))
                await asyncio.sleep(0)
            assert exchange.buffered > PATIENT.low_water
            reading = asyncio.create_task(asyncio.to_thread(client.answer))
            await asyncio.wait_for(writable.wait(), 10)
            assert not exchange.congested
            exchange.end()
            assert set((await reading).body) == {0}


async def test_pipelined_requests_are_answered_in_order() -> None:
    held = Held()
    async with serving({"/held": held, "/echo": echo}, PATIENT) as (address, _):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/held") + GET + GET.replace(b"/echo", b"/nope"))
            await eventually(lambda: bool(held.exchanges))
            held.exchanges[0].respond(Response(200, (), b"first"))
            answers = [await asyncio.to_thread(client.answer) for _ in range(3)]
        assert [answer.status for answer in answers] == [200, 200, 404]
        assert answers[0].body == b"first"


async def test_pipelined_requests_stay_unread_while_an_earlier_response_is_pending() -> None:
    held = Held()
    async with serving({"/held": held, "/echo": echo}, PATIENT) as (address, _):
        with Connection(address) as client:
            count = 400_000  # twelve megabytes, more than sockets hold
            client.send(GET.replace(b"/echo", b"/held"))
            sending = asyncio.create_task(asyncio.to_thread(client.send, GET * count))
            await eventually(lambda: bool(held.exchanges))
            assert not (await asyncio.wait((sending,), timeout=0.5))[0]
            held.exchanges[0].respond(Response(200))
            answers = [await asyncio.to_thread(client.answer) for _ in range(100)]
            assert all(answer.status == 200 for answer in answers)
            client.finish_sending()  # unlike closing, this wakes the thread that is sending
            await asyncio.wait((sending,))
            sending.exception()


async def test_a_half_closed_client_gets_the_responses_to_all_its_pipelined_requests() -> None:
    async with serving({"/echo": echo}, PATIENT) as (address, http):
        with Connection(address) as client:
            client.send(GET + GET.replace(b"/echo", b"/nope"))
            client.finish_sending()
            first = await asyncio.to_thread(client.answer)
            second = await asyncio.to_thread(client.answer)
            assert (first.status, second.status) == (200, 404)
            assert await asyncio.to_thread(client.rest) == b""
        await eventually(lambda: http.connections == 0)


async def test_a_half_closed_client_still_gets_a_delayed_response() -> None:
    held = Held()
    async with serving({"/held": held}, PATIENT) as (address, _):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/held"))
            client.finish_sending()
            await eventually(lambda: bool(held.exchanges))
            held.exchanges[0].respond(Response(200, (), b"late"))
            assert (await asyncio.to_thread(client.answer)).body == b"late"
            assert held.gone == 0


async def test_a_half_closed_clients_pending_request_is_cancelled_after_a_timeout() -> None:
    held = Held()
    async with serving({"/held": held}, SHORT) as (address, _):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/held"))
            client.finish_sending()
            await eventually(lambda: held.gone == 1)


async def test_a_stream_whose_request_is_served_after_the_client_has_left_ends() -> None:
    held = Held()
    async with serving({"/held": held}, replace(PATIENT, half_closed_timeout=1)) as (address, http):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/held") * 2)
            client.finish_sending()
            await eventually(lambda: any(each._half_closed for each in http._connections))
            held.exchanges[0].respond(Response(200, (), b"first"))
            await eventually(lambda: len(held.exchanges) == 2)
            held.exchanges[1].begin(200, ())
            await eventually(lambda: held.gone == 1)


async def test_a_client_disconnect_during_a_streamed_response_notifies_the_handler() -> None:
    held = Held()
    async with serving({"/held": held}, PATIENT) as (address, http):
        with Connection(address) as client:
            client.send(GET.replace(b"/echo", b"/held"))
            await eventually(lambda: bool(held.exchanges))
            held.exchanges[0].begin(200, ())
            held.exchanges[0].write(b"x")
        await eventually(lambda: held.gone == 1)
        await eventually(lambda: http.connections == 0)
        held.exchanges[0].write(b"to nobody")
        held.exchanges[0].end()


async def test_a_connection_beyond_max_connections_is_closed_without_a_response() -> None:
    async with serving({"/echo": echo}, PATIENT, max_connections=2) as (address, http):
        with Connection(address) as first, Connection(address) as second:
            for client in (first, second):
                assert (await asyncio.to_thread(client.request, "GET", "/echo")).status == 200
            with Connection(address) as third:
                with suppress(OSError):
                    third.send(GET)
                assert await asyncio.to_thread(third.rest) == b""
            assert (await asyncio.to_thread(first.request, "GET", "/echo")).status == 200
        await eventually(lambda: http.connections == 0)
        with Connection(address) as fourth:
            assert (await asyncio.to_thread(fourth.request, "GET", "/echo")).status == 200


async def test_a_heavily_pipelining_client_gets_few_requests_per_loop_iteration() -> None:
    counts = [0]
    loop = asyncio.get_running_loop()

    def count(exchange: Exchange) -> None:
        counts[-1] += 1
        time.sleep(0.001)
        exchange.respond(Response(200))

    def next_turn() -> None:
        counts.append(0)
        if sum(counts) < 200:
            loop.call_soon(next_turn)

    async with serving({"/echo": count}, PATIENT) as (address, _):
        with Connection(address) as client:
            sending = asyncio.create_task(asyncio.to_thread(client.send, GET * 200))
            next_turn()
            for _ in range(200):
                assert (await asyncio.to_thread(client.answer)).status == 200
            await sending
    assert sum(counts) == 200
    assert max(counts) <= 16


async def test_a_client_that_pipelines_without_reading_is_paused_until_it_reads() -> None:
    served = 0

    def large(exchange: Exchange) -> None:
        nonlocal served
        served += 1
        exchange.respond(Response(200, (), bytes(1 << 20)))

    async with serving({"/echo": large}, PATIENT) as (address, http):
        with Connection(address) as client:
            client.send(GET * 300)
            await eventually(lambda: served > 0)
            with Connection(address) as other:
                await asyncio.to_thread(other.request, "GET", "/nope")
            assert served < 30  # what sockets hold, and one more
            for _ in range(300):
                assert (await asyncio.to_thread(client.answer)).status == 200
            assert served == 300
        await eventually(lambda: http.connections == 0)


async def test_when_partial_uploads_exceed_the_shared_memory_limit_the_largest_gets_503() -> None:
    """The largest is refused, by name of the limit; smaller ones beside it go on."""
    budget = MemoryBudget(30_000)
    opening = b"POST /echo HTTP/1.1\r\nHost: h\r\nContent-Length: 40000\r\n\r\n"
    limits = replace(PATIENT, max_body_bytes=50_000)
    async with serving({"/echo": echo}, limits, budget=budget) as (address, http):
        with Connection(address) as large, Connection(address) as small:
            large.send(opening + bytes(25_000))
            await eventually(lambda: budget.used >= 25_000)
            small.send(opening + bytes(10_000))
            refused = await asyncio.to_thread(large.answer)
            assert refused.status == 503
            assert refused.json["message"].endswith("--connection-memory-bytes is 30000")
            small.send(bytes(30_000))
            assert len((await asyncio.to_thread(small.answer)).body) == 40_000
        await eventually(lambda: http.connections == 0)
        assert budget.used == 0


async def test_draining_closes_idle_connections_and_waits_for_pending_responses() -> None:
    held = Held()
    async with serving({"/held": held, "/echo": echo}, PATIENT) as (address, http):
        with Connection(address) as idle, Connection(address) as busy:
            await asyncio.to_thread(idle.request, "GET", "/echo")
            busy.send(GET.replace(b"/echo", b"/held"))
            await eventually(lambda: bool(held.exchanges))
            draining = asyncio.create_task(http.drain(10))
            assert await asyncio.to_thread(idle.rest) == b""
            assert not draining.done()
            held.exchanges[0].respond(Response(200, (), b"done"))
            assert (await asyncio.to_thread(busy.answer)).body == b"done"
            assert await asyncio.to_thread(busy.rest) == b""
        await asyncio.wait_for(draining, 10)


async def test_a_handler_exception_gives_a_500_response_and_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def broken(exchange: Exchange) -> None:
        raise ZeroDivisionError

    async with serving({"/broken": broken, "/echo": echo}, PATIENT) as (address, _):
        with Connection(address) as client:
            answer = await asyncio.to_thread(client.request, "GET", "/broken")
            assert answer.status == 500
            assert answer.json["message"] == "internal error"
            assert (await asyncio.to_thread(client.request, "GET", "/echo")).status == 200
    assert "the handler of GET /broken failed" in caplog.text
