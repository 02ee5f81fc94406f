"""All connections together hold no more than the budget; those that hold the most are ended."""

import asyncio

from pykvd.net.transport import Server, frame_message, frames
from pykvd.net.transport.budget import MemoryBudget
from tests.harness import eventually
from tests.integration.transport.raw import Raw
from tests.integration.transport.service import ECHO, SIZED, running, started

LIMIT = 1_000_000
PIECE = 16_384
CLOSED_WINDOWS = frames.CLIENT_PREFACE + frames.settings_frame(
    {frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}
)


def half_sent(client: Raw, size: int) -> bytes:
    """A request of `size` bytes and one more that does not come."""
    head = client.request(ECHO)[: -frames.HEADER_BYTES - len(frame_message(b""))]
    data = frame_message(bytes(size + 1))[:-1]
    pieces = [data[at : at + PIECE] for at in range(0, len(data), PIECE)]
    stream_id = client.next_stream_id - 2
    return head + b"".join(
        frames.frame_header(len(piece), frames.DATA, 0, stream_id) + piece for piece in pieces
    )


async def test_the_largest_half_sent_request_is_ended_when_the_budget_is_exceeded(
    clients: list[Raw],
) -> None:
    budget = MemoryBudget(LIMIT)
    async with running(budget=budget) as (server, _, target):
        sizes = [100_000, 500_000, 300_000, 200_000]
        for size in sizes:
            clients.append(await Raw.connect(target))
            before = budget.used
            clients[-1].writer.write(half_sent(clients[-1], size))
            await eventually(lambda before=before, size=size: budget.used != before)
        _, trailers = await clients[1].frame_of(frames.HEADERS)
        assert b"too many unfinished requests and unread replies" in trailers
        assert b"--connection-memory-bytes is 1000000" in trailers
        for client in clients[::2]:
            client.writer.write(frames.frame_header(1, frames.DATA, frames.END_STREAM, 1) + b"x")
            await client.frame_of(frames.DATA)
        clients[1].writer.write(clients[1].request(ECHO, b"again"))
        assert (await clients[1].frame_of(frames.DATA))[1] == frame_message(b"again")
        for client in clients:
            client.abort()
        await eventually(lambda: server.statistics().connections == 0)
        assert budget.used == 0


async def test_the_largest_unread_response_is_ended_when_the_budget_is_exceeded(
    clients: list[Raw],
) -> None:
    budget = MemoryBudget(LIMIT)
    async with running(budget=budget) as (_, _, target):
        for size in (b"300000", b"600000", b"200000"):
            clients.append(await Raw.connect(target, CLOSED_WINDOWS))
            clients[-1].writer.write(clients[-1].request(SIZED, size))
            await clients[-1].frame_of(frames.HEADERS)
        _, trailers = await clients[1].frame_of(frames.HEADERS)
        assert b"--connection-memory-bytes is 1000000" in trailers
        clients[0].writer.write(frames.window_update_frame(1, 1 << 20))
        received = 0
        while received < 65_535:  # the window of the connection
            received += len((await clients[0].frame_of(frames.DATA))[1])


async def test_requests_on_two_listeners_count_against_the_same_memory_budget(
    clients: list[Raw],
) -> None:
    """Clients and other members together."""
    budget = MemoryBudget(LIMIT)
    async with running(budget=budget) as (_, _, target):
        other = Server(unary={ECHO: lambda _, message: message}, streams={}, budget=budget)
        async with started(other) as second:
            for address, size in ((target, 700_000), (second, 600_000)):
                clients.append(await Raw.connect(address))
                clients[-1].writer.write(half_sent(clients[-1], size))
                await eventually(lambda size=size: budget.used >= size or budget.used < 700_000)
            _, trailers = await clients[0].frame_of(frames.HEADERS)
            assert b"--connection-memory-bytes" in trailers


async def test_a_message_broadcast_to_many_streams_is_not_charged_to_the_budget_per_stream() -> (
    None
):
    budget = MemoryBudget(LIMIT)
    message = frame_message(bytes(400_000))
    streams = []

    class Quiet:
        def message_received(self, message: bytes) -> None: ...
        def half_closed(self) -> None: ...
        def closed(self) -> None: ...
        def writable(self) -> None: ...

    def open_stream(stream: object) -> Quiet:
        streams.append(stream)
        return Quiet()

    watch = "/test.Test/Watch"
    server = Server(unary={}, streams={watch: open_stream}, budget=budget)
    async with started(server) as target:
        readers = [await Raw.connect(target, CLOSED_WINDOWS) for _ in range(5)]
        for reader in readers:
            reader.writer.write(reader.request(watch))
        await eventually(lambda: len(streams) == 5)
        for stream in streams:
            stream.send_shared(message)
        for reader in readers:
            reader.writer.write(frames.window_update_frame(1, 1 << 20))
            await reader.frame_of(frames.DATA)
        assert budget.used < LIMIT
        for reader in readers:
            reader.abort()
        await asyncio.sleep(0)


async def test_a_client_whose_unread_responses_exceed_the_memory_budget_is_disconnected(
    clients: list[Raw],
) -> None:
    budget = MemoryBudget(100_000)
    async with running(budget=budget) as (server, _, target):
        client = await Raw.connect(target)
        clients.append(client)
        client.writer.write(frames.window_update_frame(0, 1 << 30))
        client.writer.transport.pause_reading()

        def ask_until_cut() -> bool:
            client.writer.write(client.request(SIZED, b"60000") * (budget.used == 0))
            return server.statistics().connections_accepted - server.statistics().connections == 1

        await eventually(ask_until_cut)
        assert budget.used == 0
