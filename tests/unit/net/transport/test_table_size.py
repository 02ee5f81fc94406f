"""Peers that shrink the HPACK table: RFC 9113 4.3.1 and RFC 7541 4.2, with `h2` as the judge.

After it has had its SETTINGS acknowledged, `h2` refuses a header block that does not begin with a
Dynamic Table Size Update.
"""

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived, ResponseReceived, StreamEnded
from h2.settings import SettingCodes

from pykvd.net.transport import frames, grpc
from pykvd.net.transport.client_connection import ClientConnection
from tests.unit.net.transport.harness import CHAT, ECHO, LATER, Peer, request_headers

SIZE_0 = b"\x20"
SIZES = [[0], [1024], [1024, 4096], [4096, 0], [8192, 1024], [1024, 512]]


class Judge:
    """An `h2` client in memory that talks to our server."""

    def __init__(self) -> None:
        self.server = Peer(start=False)
        self.client = H2Connection(H2Configuration(client_side=True, header_encoding="utf-8"))
        self.client.initiate_connection()
        self.exchange()

    def exchange(self) -> list[object]:
        events: list[object] = []
        while data := self.client.data_to_send():
            self.server.send(data)
            answer, self.server.output = self.server.output, b""
            events += self.client.receive_data(answer)
        return events

    def call(self, path: str = ECHO, message: bytes = b"hello") -> list[object]:
        stream_id = self.client.get_next_available_stream_id()
        self.client.send_headers(stream_id, request_headers(path))
        self.client.send_data(stream_id, grpc.frame_message(message), end_stream=True)
        return self.exchange()


@pytest.mark.parametrize("sizes", SIZES)
@pytest.mark.parametrize("path", [ECHO, "/test.Test/Missing"])
def test_the_server_confirms_each_smaller_hpack_table_size(sizes: list[int], path: str) -> None:
    judge = Judge()
    for size in sizes:
        judge.client.update_settings({SettingCodes.HEADER_TABLE_SIZE: size})
    for _ in range(2):
        events = judge.call(path)
        assert any(isinstance(event, StreamEnded) for event in events)


def test_responses_of_running_calls_stay_valid_when_the_hpack_table_shrinks() -> None:
    """The first header block after the acknowledgement has the update, whatever it belongs to."""
    judge = Judge()
    judge.call(LATER)
    judge.call(CHAT)
    judge.client.update_settings({SettingCodes.HEADER_TABLE_SIZE: 0})
    judge.exchange()
    judge.server.calls[0].reply(b"late")
    judge.server.recorders[0].stream.send(b"message")
    judge.server.collect()
    events = judge.client.receive_data(judge.server.output)
    assert [type(event) for event in events].count(ResponseReceived) == 2


def test_the_table_size_update_is_sent_once_for_each_reduction() -> None:
    peer = Peer()
    updated = []
    for size in (4096, 100, 100, 50, 4096, 100):
        peer.send(frames.settings_frame({frames.SETTINGS_HEADER_TABLE_SIZE: size}))
        calls = [peer.call(), peer.call()]
        blocks = [frame.payload for call in calls for frame in peer.of(call, frames.HEADERS)]
        updated.append([block.startswith(SIZE_0) for block in blocks])
    same = [False] * 4
    first = [True, False, False, False]
    assert updated == [same, first, same, first, same, first]


@pytest.mark.parametrize("sizes", SIZES)
def test_the_client_confirms_each_smaller_hpack_table_size(sizes: list[int]) -> None:
    client = ClientConnection("server:1")
    server = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
    server.initiate_connection()
    for size in sizes:
        server.update_settings({SettingCodes.HEADER_TABLE_SIZE: size})
    received = 0
    for _ in range(3):
        client.start(ECHO, (), "")
        for _ in range(2):
            events = server.receive_data(b"".join(client.take_output()))
            received += sum(isinstance(event, RequestReceived) for event in events)
            client.receive(server.data_to_send())
    assert received == 3
