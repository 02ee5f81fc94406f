"""`reconnect` of the transports: the old connection serves until a new one has answered."""

import asyncio
import inspect
import time
from contextlib import ExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest

from pykvd.client.core.steps import Overdue, SoftDeadline
from pykvd.client.transport import CallError
from pykvd.client.wire.asynchronous import AsyncioTransport
from pykvd.client.wire.blocking import BlockingTransport
from pykvd.client.wire.endpoint import Endpoint
from pykvd.client.wire.grpcio import GrpcioTransport
from pykvd.client.wire.limits import Times
from pykvd.common.etcd.methods import LEASE_KEEP_ALIVE, STATUS
from pykvd.net.transport import Limits
from pykvd.net.transport import Server as Listener
from tests.harness import PYKVD, running

TIMEOUT = 60
SERVED = "served"
REFUSED = "refused"
HUNG = "hung"
WAITS = "/test.Service/Wait"
OWN_TRANSPORTS = [BlockingTransport, AsyncioTransport]
all_transports = pytest.mark.parametrize("kind", [*OWN_TRANSPORTS, GrpcioTransport])


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as server:
        yield server


async def call(method, *arguments):
    if inspect.iscoroutinefunction(method):
        return await method(*arguments)
    return await asyncio.to_thread(method, *arguments)


def status(transport):
    return call(transport.unary, STATUS.path, b"", time.monotonic() + TIMEOUT, ())


@asynccontextmanager
async def balanced(kind, server, *fates):
    """A transport to a load balancer, and a queue with an item for each connection to that.

    The first connections meet these `fates`, and all later ones are `SERVED`.
    """
    connections = asyncio.Queue()
    fates = iter(fates)
    tasks = []

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def serve(reader, writer):
        writers.callback(writer.close)
        connections.put_nowait(writer)
        fate = next(fates, SERVED)
        if fate == REFUSED:
            writer.close()
        elif fate == SERVED:
            member_reader, member_writer = await asyncio.open_connection(
                *server.endpoint.split(":")
            )
            writers.callback(member_writer.close)
            await asyncio.gather(copy(reader, member_writer), copy(member_reader, writer))

    def accept(reader, writer):
        tasks.append(asyncio.create_task(serve(reader, writer)))

    async with await asyncio.start_server(accept, "127.0.0.1", 0) as balancer:
        address = Endpoint.parse(f"127.0.0.1:{balancer.sockets[0].getsockname()[1]}")
        transport = kind(address, None, Times(dial=10 * TIMEOUT))
        with ExitStack() as writers:
            try:
                yield transport, connections
            finally:
                await call(transport.close)
        await asyncio.gather(*tasks)


@all_transports
async def test_an_open_stream_keeps_working_after_its_transport_reconnects(kind, server):
    async with balanced(kind, server) as (transport, connections):
        deadline = time.monotonic() + TIMEOUT
        stream = await call(transport.stream, LEASE_KEEP_ALIVE.path, deadline, ())
        await status(transport)
        transport.reconnect()
        await status(transport)
        await status(transport)
        assert connections.qsize() == 2
        stream.send(b"")
        assert await call(stream.receive, deadline) is not None
        stream.close()


@all_transports
async def test_later_calls_do_not_wait_for_a_dial_that_hangs(kind, server):
    async with balanced(kind, server, HUNG) as (transport, connections):
        waiting = asyncio.ensure_future(status(transport))
        await connections.get()
        transport.reconnect()
        assert await status(transport)
        assert not waiting.done()
    with pytest.raises(CallError):
        await waiting


@all_transports
async def test_calls_use_the_old_connection_if_the_new_one_is_refused(kind, server):
    async with balanced(kind, server, SERVED, *[REFUSED] * 100) as (transport, connections):
        await status(transport)
        transport.reconnect()
        assert await status(transport)
        assert await status(transport)
        assert connections.qsize() > 1


@all_transports
async def test_other_calls_use_the_old_connection_while_its_replacement_is_dialled(kind, server):
    async with balanced(kind, server, SERVED, HUNG) as (transport, connections):
        await status(transport)
        await connections.get()
        transport.reconnect()
        dialling = asyncio.ensure_future(status(transport))
        hung = await connections.get()
        assert await status(transport)
        assert connections.empty()
        hung.close()
        assert await dialling


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
async def test_later_calls_do_not_wait_for_a_hung_dial_that_followed_a_timeout(kind, server):
    """grpcio does not dial after a timeout."""
    async with balanced(kind, server, SERVED, HUNG) as (transport, connections):
        await status(transport)
        (await connections.get()).transport.pause_reading()
        with pytest.raises(CallError):
            await call(transport.unary, STATUS.path, b"", time.monotonic() + 1, ())
        waiting = asyncio.ensure_future(status(transport))
        await connections.get()
        transport.reconnect()
        assert await status(transport)
        assert not waiting.done()
    with pytest.raises(CallError):
        await waiting


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
async def test_after_a_timeout_in_silence_only_the_next_call_dials(kind, server):
    """A second dial would take a load balancer's turn, or still hang after an outage."""
    async with balanced(kind, server, SERVED, SERVED, HUNG) as (transport, connections):
        await status(transport)
        (await connections.get()).transport.pause_reading()
        with pytest.raises(CallError):
            await call(transport.unary, STATUS.path, b"", time.monotonic() + 0.5, ())
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(connections.get(), 0.2)
        assert await status(transport)
        assert connections.qsize() == 1


async def test_a_call_that_times_out_while_its_transport_closes_dials_nothing(server):
    async with balanced(AsyncioTransport, server) as (transport, connections):
        await status(transport)
        (await connections.get()).transport.pause_reading()
        deadline = time.monotonic() + 0.5
        waiting = asyncio.ensure_future(transport.unary(STATUS.path, b"", deadline, ()))
        await asyncio.sleep(0)
        time.sleep(0.6)  # noqa: ASYNC251 - a busy loop
        for _ in range(2):  # the call's timer fires, but the call has not gone on yet
            await asyncio.sleep(0)
        await transport.close()
        with pytest.raises(CallError):
            await waiting
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(connections.get(), 0.2)


@asynccontextmanager
async def stand_in(**options):
    """A server that answers `STATUS`, and a queue of its calls to `WAITS`, which get no answer."""
    waiting = asyncio.Queue()
    handlers = {STATUS.path: lambda *_: b"status", WAITS: lambda call, _: waiting.put_nowait(call)}
    listener = Listener(unary=handlers, streams={}, **options)
    _, port = await listener.listen_tcp("127.0.0.1", 0)
    try:
        yield SimpleNamespace(endpoint=f"127.0.0.1:{port}"), waiting
    finally:
        await listener.close()


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
async def test_a_timeout_causes_no_dial_if_a_later_call_was_answered_meanwhile(kind):
    """Behind a proxy, one client's wait for a lock times out amid the calls of others."""
    async with stand_in() as (server, waiting), balanced(kind, server) as (transport, connections):
        await status(transport)
        wait = asyncio.ensure_future(call(transport.unary, WAITS, b"", time.monotonic() + 2, ()))
        await waiting.get()
        await status(transport)
        with pytest.raises(CallError):
            await wait
        await status(transport)
        assert connections.qsize() == 1


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
async def test_an_overdue_call_causes_no_dial_once_its_response_has_arrived(kind):
    async with stand_in() as (server, waiting), balanced(kind, server) as (transport, connections):
        await status(transport)
        deadline = SoftDeadline(time.monotonic() + 0.5)
        deadline.final = deadline + TIMEOUT
        with pytest.raises(Overdue) as overdue:
            await call(transport.unary, WAITS, b"", deadline, ())
        (await waiting.get()).reply(b"late")
        assert await call(overdue.value.stream.receive, deadline.final) == b"late"
        await status(transport)
        assert connections.qsize() == 1


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
@pytest.mark.parametrize("is_stream", [False, True])
async def test_a_call_that_waits_for_a_free_stream_moves_to_the_new_connection(kind, is_stream):
    """Otherwise one caller's timeouts would fail the writes of the others."""
    async with (
        stand_in(limits=Limits(max_concurrent_streams=2)) as (server, _),
        balanced(kind, server) as (transport, _),
    ):
        deadline = time.monotonic() + TIMEOUT
        await status(transport)
        held = [await call(transport.stream, WAITS, deadline, ()) for _ in range(2)]
        queued = asyncio.ensure_future(
            call(transport.stream, STATUS.path, deadline, ()) if is_stream else status(transport)
        )
        await asyncio.wait([queued], timeout=0.2)
        assert not queued.done()
        transport.reconnect()
        await status(transport)
        response = await queued
        if is_stream:
            response.send(b"", last=True)
            response = await call(response.receive, deadline)
        assert response == b"status"
        for each in held:
            each.close()


async def test_a_large_response_counts_as_arriving_after_its_connection_was_replaced():
    async with (
        stand_in() as (server, waiting),
        balanced(AsyncioTransport, server) as (transport, _),
    ):
        began = time.monotonic()
        stream = await transport.stream(WAITS, began + TIMEOUT, ())
        stream.send(b"", last=True)
        large = await waiting.get()
        transport.reconnect()
        await status(transport)
        assert not transport.is_receiving(began)
        large.reply(bytes(2 << 20))
        assert await stream.receive(began + TIMEOUT)
        assert transport.is_receiving(began)


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
async def test_a_call_that_waits_behind_a_silent_connection_is_refused_as_unsent(kind):
    """Its caller may then send it to another endpoint."""
    async with (
        stand_in(limits=Limits(max_concurrent_streams=1)) as (server, _),
        balanced(kind, server) as (transport, connections),
    ):
        await status(transport)
        held = await call(transport.stream, WAITS, time.monotonic() + TIMEOUT, ())
        (await connections.get()).transport.pause_reading()
        queued = asyncio.ensure_future(status(transport))
        await asyncio.wait([queued], timeout=0.2)
        with pytest.raises(CallError):
            await call(transport.unary, STATUS.path, b"", time.monotonic() + 1, ())
        await status(transport)
        with pytest.raises(CallError) as refusal:
            await queued
        assert not refusal.value.sent
        held.close()


@pytest.mark.parametrize("kind", OWN_TRANSPORTS)
async def test_a_timeout_causes_no_dial_while_calls_wait_for_a_free_stream(kind):
    """The queue explains the timeout, and a new connection would only reorder it."""
    async with (
        stand_in(limits=Limits(max_concurrent_streams=1)) as (server, waiting),
        balanced(kind, server) as (transport, connections),
    ):
        await status(transport)
        await connections.get()
        deadline = time.monotonic() + TIMEOUT
        slow = asyncio.ensure_future(call(transport.unary, WAITS, b"", deadline, ()))
        served = await waiting.get()
        queued = asyncio.ensure_future(status(transport))
        await asyncio.wait([queued], timeout=0.2)
        with pytest.raises(CallError):
            await call(transport.unary, STATUS.path, b"", time.monotonic() + 1, ())
        served.reply(b"late")
        await asyncio.gather(slow, queued)
        await status(transport)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(connections.get(), 0.2)
