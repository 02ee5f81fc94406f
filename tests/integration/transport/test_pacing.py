"""A client that sends a frame of each request in turn, as grpc-go does, is not refused."""

import asyncio

from h2.connection import H2Connection
from h2.events import DataReceived, StreamEnded

from pykvd.net.transport import Limits, Server, frame_message
from tests.integration.transport.service import ECHO, started

CALLS, SIZE, FRAME = 100, 100_000, 16_000
HEADERS = [
    *((":method", "POST"), (":scheme", "http"), (":path", ECHO), (":authority", "x")),
    *(("content-type", "application/grpc"), ("te", "trailers")),
]


async def test_interleaved_requests_beyond_the_buffer_are_all_answered():
    limits = Limits(max_buffered_request_bytes=4 << 20, connection_window_bytes=256 << 10)
    server = Server(unary={ECHO: lambda _, data: b"%d" % len(data)}, streams={}, limits=limits)
    async with started(server) as target:
        host, port = target.rsplit(":", 1)
        reader, writer = await asyncio.open_connection(host, int(port))
        client = H2Connection()
        client.initiate_connection()
        try:
            for _ in range(2):  # the windows are narrowed and restored twice
                answers = await send_interleaved(client, reader, writer)
                assert answers == [frame_message(b"%d" % SIZE)] * CALLS
        finally:
            writer.close()


async def send_interleaved(client, reader, writer):
    unsent, answers, ended = {}, [], 0
    for _ in range(CALLS):
        number = client.get_next_available_stream_id()
        client.send_headers(number, HEADERS)
        unsent[number] = frame_message(bytes(SIZE))
    while ended < CALLS:
        while number := next((n for n in unsent if client.local_flow_control_window(n) > 0), 0):
            data, size = unsent.pop(number), min(FRAME, client.local_flow_control_window(number))
            client.send_data(number, data[:size], end_stream=len(data) <= size)
            if len(data) > size:
                unsent[number] = data[size:]
        writer.write(client.data_to_send())
        received = await reader.read(1 << 16)
        assert received
        for event in client.receive_data(received):
            if isinstance(event, DataReceived):
                answers.append(event.data)
            elif isinstance(event, StreamEnded):
                assert event.stream_id not in unsent, "refused"
                ended += 1
    return answers
