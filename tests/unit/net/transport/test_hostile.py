"""Hostile clients: each case is bounded and ends with the protocol's own error."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.net.transport import frames, grpc
from pykvd.net.transport.frames import ErrorCode
from pykvd.net.transport.limits import Limits
from tests.harness.models import model_settings
from tests.unit.net.transport.harness import (
    CHAT,
    LATER,
    Peer,
    data_frame,
    raw_frame,
    request_headers,
)

CALM = ErrorCode.ENHANCE_YOUR_CALM


def assert_ended(peer: Peer, code: ErrorCode) -> None:
    goaway = peer.goaway()
    assert goaway is not None
    assert goaway[1] == code
    assert peer.connection.closing
    assert not peer.connection.streams
    # Nothing is handled any more.
    before = len(peer.output)
    peer.send(frames.ping_frame(b"12345678"))
    assert len(peer.output) == before


# Floods.


def test_a_rapid_reset_flood_ends_the_connection() -> None:
    """CVE-2023-44487: open and reset, again and again."""
    peer = Peer(Limits(reset_burst=100, resets_per_second=1))
    for _ in range(101):
        stream_id, head = peer.start_call(LATER)
        peer.send(head, frames.rst_stream_frame(stream_id, ErrorCode.CANCEL))
    assert_ended(peer, CALM)


def test_stream_resets_within_the_rate_limit_keep_the_connection_open() -> None:
    peer = Peer(Limits(reset_burst=100, resets_per_second=10))
    for _ in range(500):
        stream_id, head = peer.start_call(LATER)
        peer.send(head, frames.rst_stream_frame(stream_id, ErrorCode.CANCEL))
        peer.now += 0.1
    assert peer.goaway() is None


@pytest.mark.parametrize("kind", ["answered", "old", "ended"])
def test_cancelling_many_established_streams_does_not_trigger_the_reset_flood_limit(
    kind: str,
) -> None:
    peer = Peer(Limits(reset_burst=10, resets_per_second=0, max_idle_frames=10))
    opened = [peer.start_call(CHAT) for _ in range(200)]
    peer.send(*(head for _, head in opened))
    if kind == "old":
        for _ in range(2):
            peer.connection.tick(peer.now)
    for recorder in peer.recorders:
        if kind == "answered":
            recorder.stream.send(b"created")
        elif kind == "ended":
            recorder.stream.finish()
    peer.send(*(frames.window_update_frame(number, 7) for number, _ in opened))
    peer.send(*(frames.rst_stream_frame(number, ErrorCode.CANCEL) for number, _ in opened))
    assert peer.goaway() is None
    assert not peer.connection.streams


@pytest.mark.parametrize("limit", ["max_queued_reply_bytes", "max_streams_hard"])
def test_calls_over_the_stream_or_reply_buffer_limit_are_reset_but_the_connection_stays_open(
    limit: str,
) -> None:
    peer = Peer(Limits(reset_burst=10, resets_per_second=0)._replace(**{limit: 1}))
    peer.call(LATER)
    peer.calls[0].reply(bytes(200_000))
    for _ in range(50):
        peer.call(LATER)
    assert len(peer.resets()) == 50
    assert peer.goaway() is None


def test_infrequent_pings_never_trigger_the_flood_limit_for_empty_frames() -> None:
    peer = Peer(Limits(max_idle_frames=10))
    for _ in range(100):
        peer.send(frames.ping_frame(bytes(8), ack=True))
        peer.connection.tick(peer.now)
    assert peer.goaway() is None


def test_a_flood_of_provoked_server_resets_ends_the_connection() -> None:
    """CVE-2025-8671: the client breaks a rule of each stream so that we reset it."""
    peer = Peer(Limits(reset_burst=100, resets_per_second=1))
    for _ in range(101):
        stream_id, head = peer.start_call(LATER)
        peer.send(head, frames.window_update_frame(stream_id, 0))
    assert_ended(peer, CALM)


@pytest.mark.parametrize(
    "frame",
    [
        frames.settings_frame({}),
        frames.SETTINGS_ACK,
        raw_frame(frames.PRIORITY, 0, 1, bytes(5)),
        raw_frame(0xBE, 0, 0, b"grease"),
        frames.window_update_frame(0, 1),
        frames.window_update_frame(1, 1),
        frames.ping_frame(bytes(8), ack=True),
        raw_frame(frames.DATA, 0, 1),
        raw_frame(frames.DATA, frames.PADDED, 1, b"\x04" + bytes(4)),
        frames.goaway_frame(0, 0),
    ],
    ids=[
        "settings",
        "settings ack",
        "priority",
        "unknown type",
        "window update",
        "stream window update",
        "ping ack",
        "empty data",
        "padding only",
        "goaway",
    ],
)
def test_a_flood_of_frames_without_content_ends_the_connection(frame: bytes) -> None:
    peer = Peer(Limits(max_idle_frames=1000))
    _, head = peer.start_call(CHAT)
    peer.send(head)
    peer.send(frame * 1000)
    assert peer.goaway() is None
    peer.send(frame)
    assert_ended(peer, CALM)


def test_window_updates_interleaved_with_calls_do_not_trigger_the_frame_flood_limit() -> None:
    peer = Peer(Limits(max_idle_frames=100))
    for _ in range(50):
        peer.send(frames.window_update_frame(0, 1) * 90)
        peer.call()
    assert peer.goaway() is None


def test_a_flood_of_resets_for_closed_streams_ends_the_connection() -> None:
    peer = Peer(Limits(max_idle_frames=100))
    peer.call()
    peer.send(frames.rst_stream_frame(1, 0) * 101)
    assert_ended(peer, CALM)


def test_a_flood_of_data_on_closed_streams_ends_the_connection() -> None:
    peer = Peer(Limits(max_idle_frames=100, reset_burst=10, resets_per_second=0))
    stream_id = peer.call()
    peer.send(data_frame(stream_id, b"x") * 101)
    assert_ended(peer, CALM)


def test_too_frequent_pings_with_an_open_stream_end_the_connection() -> None:
    peer = Peer(Limits(keepalive_min_time=5))
    peer.call(LATER)
    for _ in range(3):
        peer.send(frames.ping_frame(bytes(8)))
        peer.now += 1
    assert peer.goaway() is None
    peer.send(frames.ping_frame(bytes(8)))
    assert_ended(peer, CALM)
    assert peer.goaway() == (1, CALM, b"too_many_pings")


def test_pings_at_the_allowed_rate_keep_the_connection_open() -> None:
    peer = Peer(Limits(keepalive_min_time=5))
    peer.call(LATER)
    for _ in range(20):
        peer.send(frames.ping_frame(bytes(8)))
        peer.now += 5
    assert peer.goaway() is None


def test_too_frequent_pings_without_an_open_stream_end_the_connection() -> None:
    peer = Peer()
    for _ in range(3):
        peer.send(frames.ping_frame(bytes(8)))
        peer.now += 60
    assert peer.goaway() is None
    peer.send(frames.ping_frame(bytes(8)))
    assert_ended(peer, CALM)


def test_pings_without_an_open_stream_are_allowed_every_two_hours() -> None:
    peer = Peer()
    for _ in range(10):
        peer.send(frames.ping_frame(bytes(8)))
        peer.now += 2 * 3600 + 1
    assert peer.goaway() is None


def test_frequent_pings_are_allowed_if_the_server_sends_data_between_them() -> None:
    peer = Peer()
    for _ in range(20):
        peer.send(frames.ping_frame(bytes(8)))
        peer.call()
    assert peer.goaway() is None


def test_a_continuation_flood_ends_the_connection() -> None:
    """CVE-2024-27316: CONTINUATION frames without end, here empty ones."""
    peer = Peer(Limits(max_continuations=16))
    peer.send(raw_frame(frames.HEADERS, 0, 1, b"\x83"))
    peer.send(raw_frame(frames.CONTINUATION, 0, 1) * 16)
    assert peer.goaway() is None
    peer.send(raw_frame(frames.CONTINUATION, 0, 1))
    assert_ended(peer, CALM)


def test_an_oversized_compressed_header_block_ends_the_connection() -> None:
    peer = Peer(Limits(max_header_block_bytes=20_000))
    peer.send(raw_frame(frames.HEADERS, 0, 1, bytes(16_384)))
    peer.send(raw_frame(frames.CONTINUATION, 0, 1, bytes(10_000)))
    assert_ended(peer, CALM)


def test_oversized_request_headers_fail_their_call_with_431_but_not_the_connection() -> None:
    """Whatever comes in many frames, the table stays in step: the next call refers to it."""
    peer = Peer()
    peer.call(extra=[("known", "before")])
    long = [("token", "x" * 70_000), ("late", "entry"), *((f"n{n}", "v" * 900) for n in range(99))]
    block = peer.encoder.encode(request_headers(extra=long))
    first, *rest = [block[at : at + 16_384] for at in range(0, len(block), 16_384)]
    peer.send(raw_frame(frames.HEADERS, 0, 3, first))
    for number, piece in enumerate(rest, 1):
        flags = frames.END_HEADERS if number == len(rest) else 0
        peer.send(raw_frame(frames.CONTINUATION, flags, 3, piece))
    assert peer.fields(peer.of(3)[0])[":status"] == "431"
    assert peer.status(3) == (8, "request headers are larger than 65536 bytes")
    peer.next_stream_id = 5
    assert peer.status(peer.call(extra=[long[-1]])) == (0, "")
    assert peer.goaway() is None


def test_header_list_too_large_is_http_431_and_the_connection_goes_on() -> None:
    peer = Peer(Limits(max_header_list_bytes=4000))
    peer.send(peer.headers(1, request_headers(extra=[("token", "x" * 4000)])))
    peer.next_stream_id = 3
    assert peer.fields(peer.of(1)[0])[":status"] == "431"
    assert peer.status(peer.call(extra=[("late", "entry")])) == (0, "")


def test_an_hpack_bomb_is_refused_with_http_431() -> None:
    peer = Peer()
    peer.send(peer.headers(1, request_headers(extra=[("x", "y" * 3900)])))
    bomb = peer.encoder.encode([("x", "y" * 3900)]) * 16_000
    peer.send(frames.headers_frame(3, bomb, end_stream=True))
    assert peer.fields(peer.of(3)[0])[":status"] == "431"


def test_streams_beyond_the_limit_are_refused() -> None:
    peer = Peer(Limits(max_concurrent_streams=3))
    for _ in range(3):
        peer.call(LATER)
    extra = peer.call(LATER)
    assert peer.resets() == [(extra, ErrorCode.REFUSED_STREAM)]
    assert len(peer.connection.streams) == 3
    peer.calls[0].reply(b"")
    peer.collect()
    peer.call(LATER)
    assert len(peer.calls) == 4


def test_caches_of_header_blocks_are_bounded() -> None:
    peer = Peer()
    for number in range(2000):
        fields = request_headers(LATER, [("x", str(number))])
        literal = b"".join(
            grpc.literal_field(name.encode(), value.encode()) for name, value in fields
        )
        peer.send(frames.headers_frame(1 + 2 * number, literal, end_stream=False))
    requests = peer.connection._requests
    assert len(requests._blocks) <= 64
    assert len(requests._lists) <= 64


def test_the_number_of_remembered_reset_streams_is_bounded() -> None:
    peer = Peer(Limits(reset_burst=10_000))
    for _ in range(3000):
        peer.send(peer.start_call("/test.Test/Nope")[1])
    assert len(peer.connection._cut_streams) <= 1024


# Time.


def test_an_incomplete_http2_preface_closes_the_connection_after_a_timeout() -> None:
    peer = Peer(Limits(preface_timeout=10), start=False)
    peer.send(frames.CLIENT_PREFACE[:20])
    peer.advance(9)
    assert not peer.connection.closing
    peer.advance(2)
    assert peer.connection.closing


def test_a_silent_client_is_pinged_and_disconnected_after_the_keepalive_timeout() -> None:
    peer = Peer(Limits(keepalive_interval=100, keepalive_timeout=20))
    ended: list[int] = []
    peer.call(LATER)
    peer.calls[0].on_done = lambda: ended.append(1)
    assert not peer.advance(99)
    (ping,) = peer.advance(2)
    assert ping.kind == frames.PING
    peer.advance(19)
    assert not peer.connection.closing
    peer.advance(2)
    assert peer.connection.closing
    assert ended == [1]


@pytest.mark.parametrize("off", [{"keepalive_interval": 0}, {"keepalive_timeout": 0}])
def test_keepalive_is_off_without_interval_or_timeout(off: dict[str, float]) -> None:
    peer = Peer(Limits(**{"keepalive_interval": 100, "keepalive_timeout": 20} | off))
    for _ in range(5):
        assert peer.advance(101) == []
    assert not peer.connection.closing


def test_an_acknowledged_keepalive_ping_keeps_the_connection_open() -> None:
    peer = Peer(Limits(keepalive_interval=100, keepalive_timeout=20))
    (ping,) = peer.advance(101)
    peer.now += 5
    peer.send(frames.ping_frame(ping.payload, ack=True))
    peer.advance(30)
    assert not peer.connection.closing


def test_a_call_instead_of_the_keepalive_acknowledgement_keeps_the_connection_open() -> None:
    peer = Peer(Limits(keepalive_interval=100, keepalive_timeout=20))
    peer.advance(101)
    peer.now += 5
    peer.call()
    peer.advance(30)
    assert not peer.connection.closing


# Garbage.


@given(st.binary(max_size=400))
def test_random_bytes_close_the_connection_unless_they_are_a_prefix_of_the_preface(
    data: bytes,
) -> None:
    peer = Peer(start=False)
    peer.send(data)
    assert peer.connection.closing or frames.CLIENT_PREFACE.startswith(data)


@given(st.binary(max_size=600), st.integers(1, 50))
def test_random_bytes_after_the_http2_preface_never_raise_an_exception(
    data: bytes, chunk: int
) -> None:
    peer = Peer()
    peer.call(LATER)
    for at in range(0, len(data), chunk):
        peer.send(data[at : at + chunk])
    if peer.connection.closing:
        assert peer.goaway() is not None
        assert all(call.done for call in peer.calls)


frame_soup = st.lists(
    st.tuples(
        st.integers(0, 12),
        st.integers(0, 255),
        st.integers(0, 7),
        st.binary(max_size=24),
    ),
    max_size=40,
)


@model_settings(max_examples=400)
@given(frame_soup)
def test_random_frames_with_valid_framing_never_raise_an_exception(
    soup: list[tuple[int, int, int, bytes]],
) -> None:
    peer = Peer()
    peer.send(peer.start_call(LATER)[1], peer.start_call(CHAT)[1])
    for kind, flags, stream_id, payload in soup:
        peer.send(raw_frame(kind, flags, stream_id, payload))
    connection = peer.connection
    assert connection.buffered_request_bytes >= 0
    assert connection.queued_bytes >= 0
    if connection.closing:
        assert peer.goaway() is not None
        assert not connection.streams
        assert connection.buffered_request_bytes == 0
        assert all(recorder.events[-1] == "closed" for recorder in peer.recorders)
