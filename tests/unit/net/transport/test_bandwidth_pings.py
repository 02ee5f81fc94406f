"""The PINGs by which Go's client estimates its bandwidth are answered when that can be of use."""

from pykvd.net.transport import frames
from tests.unit.net.transport.harness import Peer

GO = bytes((2, 4, 16, 16, 9, 14, 7, 7))


def acks(peer: Peer) -> list[bytes]:
    return [each.payload for each in peer.frames if each.kind == frames.PING]


def test_the_ack_of_grpc_gos_bandwidth_ping_is_delayed_30_seconds_if_little_data_was_sent() -> None:
    peer = Peer()
    peer.call(message=b"small")
    peer.send(frames.window_update_frame(0, 10), frames.ping_frame(GO))
    peer.call(message=b"small")
    peer.advance(29.0)
    assert acks(peer) == []
    peer.advance(2.0)
    peer.advance(31.0)
    assert acks(peer) == [GO]


def test_a_delayed_ping_ack_is_sent_once_enough_data_has_been_sent() -> None:
    peer = Peer()
    peer.send(frames.ping_frame(GO))
    for _ in range(3):
        assert acks(peer) == []
        peer.call(message=bytes(12_000))
        peer.send(frames.window_update_frame(0, 12_005))
    assert acks(peer) == [GO]


def test_after_much_data_a_bandwidth_ping_is_acknowledged_at_once() -> None:
    peer = Peer()
    for _ in range(3):
        peer.call(message=bytes(12_000))
    peer.send(frames.ping_frame(GO))
    assert acks(peer) == [GO]


def test_every_ping_is_answered_in_order() -> None:
    peer = Peer()
    peer.send(frames.ping_frame(GO), frames.ping_frame(bytes(8)))
    assert acks(peer) == [GO, bytes(8)]
