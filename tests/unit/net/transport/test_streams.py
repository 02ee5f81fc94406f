"""Streaming calls: messages both ways, slow clients, pauses and ends."""

from itertools import pairwise

import pytest

from pykvd.common.status import Code, RpcError
from pykvd.net.transport import frames, grpc
from pykvd.net.transport.limits import Limits
from pykvd.net.transport.service import Stream
from tests.unit.net.transport.harness import (
    CHAT,
    Peer,
    Recorder,
    data_frame,
)


def test_stream_receives_messages_and_half_close_in_order() -> None:
    peer = Peer()
    stream_id, head = peer.start_call(CHAT)
    messages = grpc.frame_message(b"a") + grpc.frame_message(b"") + grpc.frame_message(b"bc")
    peer.send(head, data_frame(stream_id, messages[:8]), data_frame(stream_id, messages[8:]))
    peer.send(data_frame(stream_id, b"", end_stream=True))
    assert peer.recorders[0].events == [b"a", b"", b"bc", "half_closed"]


def test_a_stream_sends_headers_messages_and_then_its_final_status() -> None:
    peer = Peer()
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    stream = peer.recorders[0].stream
    stream.send_headers()
    stream.send(b"one")
    stream.send_shared(grpc.frame_message(b"two"))
    peer.send(data_frame(stream_id, b"", end_stream=True))
    stream.finish(Code.ABORTED, "so it is")
    stream.send(b"late")
    peer.collect()
    assert [frame.kind for frame in peer.of(stream_id)] == [1, 0, 0, 1]
    assert peer.body(stream_id) == grpc.frame_message(b"one") + grpc.frame_message(b"two")
    assert peer.status(stream_id) == (Code.ABORTED, "so it is")
    assert peer.recorders[0].events == ["half_closed"]


def test_finishing_while_the_client_still_sends_resets_the_stream_without_error() -> None:
    peer = Peer()
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    peer.recorders[0].stream.finish()
    peer.collect()
    assert peer.status(stream_id) == (0, "")
    assert peer.resets() == [(stream_id, frames.ErrorCode.NO_ERROR)]
    peer.send(data_frame(stream_id, grpc.frame_message(b"late"), end_stream=True))
    assert peer.goaway() is None


def test_a_backlogged_stream_signals_writable_once_when_it_drains_to_the_low_watermark() -> None:
    peer = Peer(Limits(stream_high_water=50_000, stream_low_water=10_000))
    peer.send(frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}))
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    recorder = peer.recorders[0]
    for _ in range(60):
        recorder.stream.send(bytes(995))
    assert recorder.stream.buffered == 60_000
    assert recorder.stream.congested
    peer.send(frames.window_update_frame(stream_id, 40_000))
    assert recorder.stream.buffered == 20_000
    assert "writable" not in recorder.events
    peer.send(frames.window_update_frame(stream_id, 15_000))
    assert recorder.events == ["writable"]
    peer.send(frames.window_update_frame(stream_id, 15_000))
    assert recorder.events == ["writable"]
    assert len(peer.body(stream_id)) == 60_000


def test_trailers_are_sent_only_after_all_queued_data() -> None:
    peer = Peer()
    peer.send(frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 3}))
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    stream = peer.recorders[0].stream
    stream.send(b"abcdef")
    stream.finish(Code.ABORTED, "end")
    peer.collect()
    assert peer.body(stream_id) == b"\x00\x00\x00"
    peer.send(frames.window_update_frame(stream_id, 100))
    assert peer.body(stream_id) == grpc.frame_message(b"abcdef")
    assert peer.status(stream_id) == (Code.ABORTED, "end")
    assert peer.recorders[0].events == []


def test_stream_data_is_buffered_until_the_socket_is_writable_again() -> None:
    peer = Peer()
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    peer.connection.set_writable(False)
    stream = peer.recorders[0].stream
    stream.send(b"abc")
    peer.collect()
    assert stream.buffered == 8
    peer.connection.set_writable(True)
    peer.collect()
    assert peer.body(stream_id) == grpc.frame_message(b"abc")


def test_a_stream_past_its_deadline_fails_with_deadline_exceeded_and_its_handler_is_closed() -> (
    None
):
    peer = Peer()
    stream_id, head = peer.start_call(CHAT, [("grpc-timeout", "1S")])
    peer.send(head)
    peer.recorders[0].stream.send(b"x")
    peer.advance(1.1)
    assert peer.status(stream_id)[0] == Code.DEADLINE_EXCEEDED
    assert peer.recorders[0].events == ["closed"]


def test_a_stream_whose_client_does_not_read_drops_its_queue_and_ends_at_its_deadline() -> None:
    peer = Peer()
    peer.send(frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}))
    stream_id, head = peer.start_call(CHAT, [("grpc-timeout", "1S")])
    peer.send(head)
    peer.recorders[0].stream.send(b"behind closed windows")
    peer.advance(0.9)
    assert peer.connection.queued_bytes > 0
    peer.advance(0.2)
    assert peer.connection.queued_bytes == 0
    assert not peer.connection.streams
    assert peer.status(stream_id)[0] == Code.DEADLINE_EXCEEDED
    assert peer.recorders[0].events == ["closed"]


def test_an_oversized_stream_message_fails_with_resource_exhausted_and_closes_the_handler() -> None:
    peer = Peer(Limits(max_message_bytes=10))
    stream_id, head = peer.start_call(CHAT)
    peer.send(
        head, data_frame(stream_id, grpc.frame_message(b"ok") + grpc.frame_message(bytes(11)))
    )
    assert peer.recorders[0].events == [b"ok", "closed"]
    assert peer.status(stream_id)[0] == Code.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("error", [RpcError(Code.INTERNAL, "no"), ValueError("no")])
def test_an_exception_in_a_stream_handler_fails_the_stream_and_stops_delivery(
    error: Exception,
) -> None:
    class Choosy(Recorder):
        def message_received(self, message: bytes) -> None:
            super().message_received(message)
            if message == b"bad":
                raise error

    recorders: list[Recorder] = []

    def chat(stream: Stream) -> Recorder:
        recorders.append(Choosy(stream))
        return recorders[0]

    peer = Peer(streams={CHAT: chat})
    stream_id, head = peer.start_call(CHAT)
    messages = [grpc.frame_message(message) for message in (b"good", b"bad", b"never")]
    peer.send(head, data_frame(stream_id, b"".join(messages)))
    assert peer.status(stream_id)[0] != Code.OK
    peer.send(frames.rst_stream_frame(stream_id, frames.ErrorCode.CANCEL))
    assert recorders[0].events == [b"good", b"bad", "closed"]


def test_a_paused_stream_sends_no_window_update_until_reading_resumes() -> None:
    peer = Peer(Limits(stream_window_bytes=65_535))
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    stream = peer.recorders[0].stream
    stream.pause_reading()
    framed = grpc.frame_message(bytes(10_000))
    for _ in range(6):
        peer.send(data_frame(stream_id, framed))
    assert not peer.of(stream_id, frames.WINDOW_UPDATE)
    stream.resume_reading()
    peer.collect()
    (update,) = peer.of(stream_id, frames.WINDOW_UPDATE)
    assert frames.read_uint32(update.payload, 0) == 6 * len(framed)


def test_a_client_that_does_not_read_responses_gets_no_more_request_window() -> None:
    limits = Limits(stream_window_bytes=65_535, stream_high_water=50_000, stream_low_water=10_000)
    peer = Peer(limits)
    peer.send(frames.settings_frame({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}))
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    recorder = peer.recorders[0]
    recorder.stream.send(bytes(49_995))
    peer.send(data_frame(stream_id, bytes(33_000)))
    assert len(peer.of(stream_id, frames.WINDOW_UPDATE)) == 1
    recorder.stream.send(b"one more")
    peer.send(data_frame(stream_id, bytes(33_000)))
    recorder.stream.resume_reading()
    assert len(peer.of(stream_id, frames.WINDOW_UPDATE)) == 1
    peer.send(frames.window_update_frame(stream_id, 45_000))
    assert len(peer.of(stream_id, frames.WINDOW_UPDATE)) == 2


def test_client_that_overruns_a_paused_stream_is_reset() -> None:
    peer = Peer(Limits(stream_window_bytes=65_535))
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    peer.recorders[0].stream.pause_reading()
    for _ in range(7):
        peer.send(data_frame(stream_id, grpc.frame_message(bytes(10_000))))
    assert peer.resets() == [(stream_id, frames.ErrorCode.FLOW_CONTROL_ERROR)]
    assert peer.recorders[0].events[-1] == "closed"


@pytest.mark.parametrize("cuts", [[], [3], [5], [9], [4, 12], [7, 8, 9, 20]])
def test_messages_arrive_whole_whatever_frames_carry_them(cuts: list[int]) -> None:
    peer = Peer()
    stream_id, head = peer.start_call(CHAT)
    peer.send(head)
    data = b"".join(map(grpc.frame_message, [b"one", b"", b"three"]))
    edges = [0, *cuts, len(data)]
    for start, stop in pairwise(edges):
        peer.send(data_frame(stream_id, data[start:stop]))
    peer.send(data_frame(stream_id, grpc.frame_message(b"last")))
    assert peer.recorders[0].events == [b"one", b"", b"three", b"last"]
    assert peer.connection.buffered_request_bytes == 0
