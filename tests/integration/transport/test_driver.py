"""The asyncio side with raw sockets: first bytes, limits, lost connections, slow readers."""

import asyncio
import socket
import time
from contextlib import suppress
from typing import cast

import pytest

from pykvd.common.steps import REQUESTS_SLICE_S
from pykvd.net.transport import Call, Limits, Server, frame_message, frames
from pykvd.net.transport.request import RequestHead
from tests.harness import eventually
from tests.integration.transport.raw import Raw
from tests.integration.transport.service import ECHO, NEVER, QUIET, SIZED, running, started


async def test_fifty_requests_sent_in_a_single_write_get_their_responses_in_order(
    clients: list[Raw],
) -> None:
    async with running() as (server, _, target):
        raw = await Raw.connect(target)
        clients.append(raw)
        raw.writer.write(b"".join(raw.request(ECHO, b"x") for _ in range(50)))
        for expected in range(1, 101, 2):
            stream_id, payload = await raw.frame_of(frames.DATA)
            assert (stream_id, payload) == (expected, frame_message(b"x"))
        assert server.statistics().calls == 50


async def test_a_connection_preface_sent_byte_by_byte_is_accepted(clients: list[Raw]) -> None:
    async with running() as (_, _, target):
        raw = await Raw.connect(target, b"")
        clients.append(raw)
        data = frames.CLIENT_PREFACE + frames.settings_frame({}) + raw.request(ECHO, b"x")
        for at in range(len(data)):
            raw.writer.write(data[at : at + 1])
            await asyncio.sleep(0)
        assert (await raw.frame_of(frames.DATA))[1] == frame_message(b"x")


async def test_a_client_that_stalls_in_the_http2_preface_is_disconnected_after_a_timeout(
    clients: list[Raw],
) -> None:
    async with running(Limits(preface_timeout=0.1)) as (server, _, target):
        openings = (b"", b"PRI", frames.CLIENT_PREFACE)
        clients += [await Raw.connect(target, opening) for opening in openings]
        for raw in clients:
            assert await raw.ended()
        await eventually(lambda: server.statistics().connections == 0)


async def test_an_http1_request_is_disconnected_when_no_http1_handler_is_configured(
    clients: list[Raw],
) -> None:
    async with running() as (_, _, target):
        raw = await Raw.connect(target, b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        clients.append(raw)
        assert await raw.ended()


class Parrot(asyncio.Protocol):
    """Stands for an HTTP/1.1 server: sends back what it gets."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


class Parrots:
    """Stands for the server that has them."""

    connections = 0

    def make_protocol(self, peer: str) -> Parrot:
        assert peer
        return Parrot()

    def open_stream(self, head: RequestHead) -> None:
        raise NotImplementedError


async def test_a_non_http2_connection_is_passed_to_the_http1_handler_with_its_first_bytes(
    clients: list[Raw],
) -> None:
    server = Server(unary={}, streams={}, http=Parrots())
    async with started(server) as target:
        raw = await Raw.connect(target, b"GE")
        clients.append(raw)
        assert await raw.reader.readexactly(2) == b"GE"
        raw.writer.write(b"T /")
        assert await raw.reader.readexactly(3) == b"T /"
        assert server.statistics().connections == 0
        raw.close()


async def test_goaway_for_a_protocol_error_reaches_a_client_that_keeps_sending(
    clients: list[Raw],
) -> None:
    """GOAWAY arrives although the client goes on sending."""
    async with running() as (server, _, target):
        raw = await Raw.connect(target)
        clients.append(raw)
        raw.writer.write(frames.window_update_frame(0, 0) + frames.ping_frame(bytes(8)) * 1000)
        _, payload = await raw.frame_of(frames.GOAWAY)
        assert frames.read_uint32(payload, 4) == frames.ErrorCode.PROTOCOL_ERROR
        assert await raw.ended()
        raw.close()
        await eventually(lambda: server.statistics().connections == 0)


async def test_a_client_that_ignores_goaway_is_disconnected_after_the_linger_time(
    clients: list[Raw],
) -> None:
    async with running(Limits(goaway_linger=0.1)) as (server, _, target):
        raw = await Raw.connect(target)
        clients.append(raw)
        raw.writer.write(frames.window_update_frame(0, 0))
        await eventually(lambda: server.statistics().connections == 0)


async def test_connections_over_the_limit_are_refused_until_another_closes(
    clients: list[Raw], caplog: pytest.LogCaptureFixture
) -> None:
    async with running(Limits(max_connections=2)) as (server, _, target):
        for _ in range(2):
            raw = await Raw.connect(target)
            clients.append(raw)
            await raw.frame_of(frames.SETTINGS)
        refused = await Raw.connect(target)
        clients.append(refused)
        assert await refused.ended()
        assert server.statistics().connections_refused == 1
        (line,) = [each.getMessage() for each in caplog.records if "refused" in each.getMessage()]
        assert "limit=connections reason=refused a connection: 2 are open, as many as" in line
        clients[0].abort()
        await eventually(lambda: server.statistics().connections == 1)
        another = await Raw.connect(target)
        clients.append(another)
        await another.frame_of(frames.SETTINGS)


async def test_a_dropped_client_connection_ends_its_pending_calls_and_streams_on_the_server(
    clients: list[Raw],
) -> None:
    async with running() as (server, service, target):
        raw = await Raw.connect(target)
        clients.append(raw)
        raw.writer.write(raw.request(NEVER) + raw.request(QUIET, end_stream=False))
        await eventually(lambda: server.statistics().streams_open == 2)
        raw.abort()
        await eventually(lambda: server.statistics().connections == 0)
        assert (service.abandoned, service.closed) == (1, 1)
        service.waiting[0].reply(b"nobody is there")


async def test_the_server_pauses_reading_from_a_client_that_does_not_read_its_responses(
    clients: list[Raw],
) -> None:
    """Open windows and a full socket: memory stays bounded, and reading starts again later."""
    limits = Limits(stalled_output_bytes=1 << 20, max_idle_frames=10**9)
    async with running(limits) as (server, _, target):
        raw = await Raw.connect(target, b"")
        clients.append(raw)
        transport = cast("asyncio.Transport", raw.writer.transport)
        transport.pause_reading()
        windows = {frames.SETTINGS_INITIAL_WINDOW_SIZE: 1 << 30}
        raw.writer.write(
            frames.CLIENT_PREFACE
            + frames.settings_frame(windows)
            + frames.window_update_frame(0, 1 << 30)
        )
        wanted = 60
        requests = b"".join(raw.request(SIZED, b"1000000") for _ in range(wanted))
        for at in range(0, len(requests), 100):
            raw.writer.write(requests[at : at + 100])
            await asyncio.sleep(0)
        (protocol,) = server._protocols
        await eventually(lambda: protocol._reading_paused)
        assert server.statistics().calls < wanted
        transport.resume_reading()
        received = 0
        while received < wanted * 1_000_005:
            received += len((await raw.frame_of(frames.DATA))[1])
        assert server.statistics().calls == wanted


async def test_a_request_flood_yields_the_event_loop_regularly_and_is_served_in_order(
    clients: list[Raw],
) -> None:
    """One read holds the loop up for a slice, whatever it brings; all is answered in order."""
    turns, seen = 0, [0]
    wanted = 200

    async def count_turns() -> None:
        nonlocal turns
        while len(seen) <= wanted:
            turns += 1
            await asyncio.sleep(0)

    def work(_: Call, message: bytes) -> bytes:
        time.sleep(0.001)
        seen.append(turns)
        return message[:3]

    async with started(Server(unary={ECHO: work}, streams={})) as target:
        raw = await Raw.connect(target)
        clients.append(raw)
        counting = asyncio.create_task(count_turns())
        messages = [b"%d" % number * 300 for number in range(100, 100 + wanted)]
        raw.writer.write(b"".join(raw.request(ECHO, message) for message in messages))
        answers = [(await raw.frame_of(frames.DATA))[1] for _ in messages]
        assert answers == [frame_message(message[:3]) for message in messages]
        await counting
        assert max(seen.count(turn) for turn in seen) <= 2 * (REQUESTS_SLICE_S / 0.001 + 1)


async def test_a_large_response_arrives_whole_as_the_client_opens_its_window(
    clients: list[Raw],
) -> None:
    async with running() as (_, _, target):
        raw = await Raw.connect(target)
        clients.append(raw)
        raw.writer.write(raw.request(SIZED, b"3000000"))
        received = 0
        while received < 3_000_005:
            stream_id, payload = await raw.frame_of(frames.DATA)
            received += len(payload)
            raw.writer.write(
                frames.window_update_frame(0, len(payload))
                + frames.window_update_frame(stream_id, len(payload))
            )
        assert received == 3_000_005


async def test_graceful_shutdown_sends_goaway_and_closes_idle_connections_at_once(
    clients: list[Raw],
) -> None:
    async with running() as (server, _, target):
        raw = await Raw.connect(target)
        silent = await Raw.connect(target, b"")
        clients += [raw, silent]
        await raw.frame_of(frames.SETTINGS)
        draining = asyncio.ensure_future(server.drain(30))
        _, payload = await raw.frame_of(frames.GOAWAY)
        assert payload[8:] == b"graceful_stop"
        _, opaque = await raw.frame_of(frames.PING)
        raw.writer.write(frames.ping_frame(opaque, ack=True))
        assert await silent.ended()
        assert await raw.ended()
        raw.close()
        await draining
        with pytest.raises(OSError, match=r".*"):
            await Raw.connect(target)


async def test_a_response_given_after_its_handler_returned_still_reaches_the_client(
    clients: list[Raw],
) -> None:
    waiting: list[Call] = []
    server = Server(unary={ECHO: lambda call, _: waiting.append(call)}, streams={})
    async with started(server) as target:
        raw = await Raw.connect(target)
        clients.append(raw)
        raw.writer.write(raw.request(ECHO))
        await eventually(lambda: bool(waiting))
        waiting[0].reply(b"now")
        assert (await raw.frame_of(frames.DATA))[1] == frame_message(b"now")


async def test_calls_with_short_deadlines_expire_in_order_while_longer_calls_stay_open(
    clients: list[Raw],
) -> None:
    async with running() as (server, service, target):
        raw = await Raw.connect(target)
        clients.append(raw)
        for timeout in ("90S", "100m", "20S", "50m"):
            block = raw.encoder.encode(
                [
                    (":method", "POST"),
                    (":scheme", "http"),
                    (":path", NEVER),
                    ("content-type", "application/grpc"),
                    ("grpc-timeout", timeout),
                ]
            )
            raw.writer.write(
                frames.headers_frame(raw.next_stream_id, block, end_stream=False)
                + frames.frame_header(5, frames.DATA, frames.END_STREAM, raw.next_stream_id)
                + frame_message(b"")
            )
            raw.next_stream_id += 2
        assert (await raw.frame_of(frames.HEADERS))[0] == 7
        assert (await raw.frame_of(frames.HEADERS))[0] == 3
        assert service.abandoned == 2
        assert server.statistics().streams_open == 2


async def test_deadlines_start_from_the_current_time_and_not_a_cached_loop_time() -> None:
    """A turn of the loop may take long; a deadline must not be over before the client's own."""
    async with running() as (server, _, _):
        begun = server.time()
        time.sleep(0.01)  # noqa: ASYNC251 - the turn that takes long
        assert server.time() >= begun + 0.01


@pytest.mark.parametrize("turns", range(6))
async def test_a_client_that_connects_while_the_server_closes_is_disconnected(turns: int) -> None:
    """asyncio takes several turns of the loop to accept a connection."""
    async with running() as (server, _, target):
        host, _, port = target.partition(":")
        with socket.create_connection((host, int(port))) as client:
            for _ in range(turns):
                await asyncio.sleep(0)
            await server.close()
            client.setblocking(False)
            async with asyncio.timeout(10):
                with suppress(ConnectionResetError):
                    assert await asyncio.get_running_loop().sock_recv(client, 1) == b""
