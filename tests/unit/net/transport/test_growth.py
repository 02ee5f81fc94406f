"""The work for headers and frames grows with their number, not faster."""

from collections.abc import Callable

import pytest

from pykvd.net.transport import frames, grpc
from pykvd.net.transport.limits import Limits
from tests.harness.steps import assert_linear
from tests.unit.net.transport.harness import CHAT, Peer, data_frame, raw_frame, request_headers

LIMITS = Limits(max_header_list_bytes=16 << 10, max_continuations=9999)


def header_block(count: int) -> tuple[Peer, bytes]:
    peer = Peer(LIMITS)
    fields = [(f"name-{number}", "v" * 50) for number in range(count)]
    return peer, peer.encoder.encode(request_headers(extra=fields))


def one_frame_of_headers(count: int) -> tuple[Peer, bytes]:
    peer, block = header_block(count)
    return peer, raw_frame(frames.HEADERS, frames.END_HEADERS, 1, block)


def many_frames_of_headers(count: int) -> tuple[Peer, bytes]:
    """Far above the limit: they are skipped."""
    peer, block = header_block(count)
    pieces = [block[at : at + 1000] for at in range(0, len(block), 1000)]
    first, *rest = pieces
    last = rest.pop()
    middle = b"".join(raw_frame(frames.CONTINUATION, 0, 1, piece) for piece in rest)
    end = raw_frame(frames.CONTINUATION, frames.END_HEADERS, 1, last)
    return peer, raw_frame(frames.HEADERS, 0, 1, first) + middle + end


def message_in_small_frames(count: int) -> tuple[Peer, bytes]:
    peer = Peer(LIMITS)
    stream_id, head = peer.start_call()
    message = grpc.frame_message(bytes(count * 100 - grpc.PREFIX_BYTES))
    pieces = [message[at : at + 100] for at in range(0, len(message), 100)]
    body = b"".join(data_frame(stream_id, piece) for piece in pieces)
    return peer, head + body + data_frame(stream_id, b"", end_stream=True)


def messages_of_a_stream(count: int) -> tuple[Peer, bytes]:
    peer = Peer(LIMITS)
    stream_id, head = peer.start_call(CHAT)
    return peer, head + data_frame(stream_id, grpc.frame_message(b"x") * count)


def calls(count: int) -> tuple[Peer, bytes]:
    peer = Peer(LIMITS)
    parts = []
    for _ in range(count):
        stream_id, head = peer.start_call()
        parts += [head, data_frame(stream_id, grpc.frame_message(b"x"), end_stream=True)]
    return peer, b"".join(parts)


def streams_that_are_reset(count: int) -> tuple[Peer, bytes]:
    peer = Peer(LIMITS)
    heads = [peer.start_call(CHAT) for _ in range(count)]
    resets = b"".join(frames.rst_stream_frame(stream_id, 8) for stream_id, _ in heads)
    return peer, b"".join(head for _, head in heads) + resets


def window_updates(count: int) -> tuple[Peer, bytes]:
    return Peer(LIMITS), frames.window_update_frame(0, 1) * count


@pytest.mark.parametrize("piece", [0, 7], ids=["whole", "pieces"])
@pytest.mark.parametrize(
    ("build", "size"),
    [
        (one_frame_of_headers, 80),
        (many_frames_of_headers, 400),
        (message_in_small_frames, 500),
        (messages_of_a_stream, 1000),
        (calls, 200),
        (streams_that_are_reset, 200),
        (window_updates, 1000),
    ],
)
def test_http2_parsing_work_grows_linearly_with_the_number_of_frames_and_headers(
    build: Callable[[int], tuple[Peer, bytes]], size: int, piece: int
) -> None:
    def work(count: int) -> Callable[[], None]:
        peer, data = build(count)
        step = piece * 1000 or len(data)
        parts = [data[at : at + step] for at in range(0, len(data), step)]

        def receive() -> None:
            for part in parts:
                peer.connection.receive(part, peer.now)
            assert not peer.connection.closing

        return receive

    assert_linear(work, size)
