"""The bytes between members: round trips, and nothing wrong is taken for right."""

import contextlib
from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.cluster.peer import wire
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.raft import ConfState, Entry, EntryKind, Message, MessageKind, Snapshot

if TYPE_CHECKING:
    from collections.abc import Callable

numbers = st.integers(0, 2**64 - 1)
entries = st.builds(
    Entry, term=numbers, index=numbers, kind=st.sampled_from(EntryKind), data=st.binary(max_size=40)
)
messages = st.builds(
    Message,
    kind=st.sampled_from(MessageKind),
    to=numbers,
    sender=numbers,
    term=numbers,
    entries=st.lists(entries, max_size=3).map(tuple),
    context=st.binary(max_size=10),
)
SNAPSHOT = Message(MessageKind.SNAPSHOT, 2, 1, snapshot=Snapshot(7, 2, ConfState((1, 2))))


@given(st.lists(messages, max_size=5))
def test_message_batches_survive_encoding_and_decoding(batch: list[Message]) -> None:
    assert wire.decode_batch(wire.encode_batch(batch)) == batch


@given(st.lists(messages, min_size=1, max_size=3), st.data())
def test_a_truncated_message_batch_raises_or_decodes_to_a_prefix_of_its_messages(
    batch: list[Message], data: st.DataObject
) -> None:
    """A cut between two messages cannot be seen here; gRPC's own length sees it."""
    encoded = wire.encode_batch(batch)
    cut = encoded[: data.draw(st.integers(0, len(encoded) - 1))]
    with contextlib.suppress(wire.WireError):
        assert wire.decode_batch(cut) == batch[: len(wire.decode_batch(cut))]


@given(st.binary(max_size=200))
def test_decoding_junk_raises_only_wire_or_rpc_errors(junk: bytes) -> None:
    decoders: tuple[Callable[[bytes], object], ...] = (
        *(wire.decode_batch, wire.decode_call, wire.decode_members, wire.decode_snapshot_response),
        wire.decode_transfer,
    )
    for decode in decoders:
        with contextlib.suppress(wire.WireError, RpcError):
            decode(junk)


@given(st.data())
def test_decoding_damaged_messages_raises_only_wire_or_checksum_errors(data: st.DataObject) -> None:
    offer = wire.encode_offer(wire.Offer(bytes(16), 1, SNAPSHOT))
    for encoded, decode in (
        (wire.encode_batch([SNAPSHOT]), wire.decode_batch),
        (offer, wire.decode_transfer),
    ):
        damaged = bytearray(encoded)
        damaged[data.draw(st.integers(0, len(damaged) - 1))] = data.draw(st.integers(0, 255))
        # A changed first byte can make the offer a chunk, whose checksum is then wrong.
        is_chunk = encoded is offer and damaged[:1] == wire.encode_chunk(0, b"")[:1]
        wrong_checksum = pytest.raises(RpcError, match="chunk at 0 is corrupt")
        with wrong_checksum if is_chunk else contextlib.suppress(wire.WireError):
            decode(bytes(damaged))


@given(st.text(st.characters(max_codepoint=127), max_size=255), st.binary(max_size=50))
def test_peer_calls_survive_encoding_and_decoding(kind: str, payload: bytes) -> None:
    assert wire.decode_call(wire.encode_call(kind, payload)) == (kind, payload)


@given(numbers, st.lists(st.binary(max_size=30), max_size=5))
def test_member_lists_survive_encoding_and_decoding(cluster_id: int, members: list[bytes]) -> None:
    encoded = wire.encode_members(cluster_id, members)
    assert wire.decode_members(encoded) == (cluster_id, members)


@given(numbers, numbers, numbers)
def test_handshakes_survive_conversion_to_metadata_and_back(
    cluster_id: int, sender: int, to: int
) -> None:
    for urls in ((), ("http://10.0.0.1:2380", "unix:///run/a")):
        handshake = wire.Handshake(cluster_id, sender, to, urls)
        assert wire.Handshake.parse(dict(handshake.metadata())) == handshake


@pytest.mark.parametrize("missing", ["pykvd-cluster", "pykvd-from", "pykvd-to"])
@pytest.mark.parametrize("value", [None, "", "xyz"])
def test_a_malformed_handshake_is_refused_as_invalid_argument(
    missing: str, value: str | None
) -> None:
    metadata: dict[str, str | bytes] = dict(wire.Handshake(1, 2, 3).metadata())
    del metadata[missing]
    if value is not None:
        metadata[missing] = value
    with pytest.raises(RpcError) as refusal:
        wire.Handshake.parse(metadata)
    assert refusal.value.code == Code.INVALID_ARGUMENT


def test_snapshot_transfer_messages_survive_encoding_and_decoding() -> None:
    offer = wire.Offer(bytes(range(16)), 2**40, SNAPSHOT)
    assert wire.decode_transfer(wire.encode_offer(offer)) == offer
    assert wire.decode_transfer(wire.encode_digest(bytes(4))) == wire.Digest(bytes(4))
    assert wire.decode_snapshot_response(wire.encode_resume(2**40)) == wire.TransferResponse(
        2**40, False
    )
    assert wire.decode_snapshot_response(wire.encode_progress(3)) == wire.TransferResponse(3, False)


@given(numbers, st.binary(min_size=1, max_size=100), st.data())
def test_a_snapshot_chunk_with_a_flipped_bit_is_refused_as_data_loss(
    offset: int, data: bytes, draw: st.DataObject
) -> None:
    encoded = bytearray(wire.encode_chunk(offset, data))
    assert wire.decode_transfer(bytes(encoded)) == wire.Chunk(offset, data)
    position = draw.draw(st.integers(9, len(encoded) - 1))  # behind tag and offset
    encoded[position] ^= 1 << draw.draw(st.integers(0, 7))
    with pytest.raises(RpcError) as refusal:
        wire.decode_transfer(bytes(encoded))
    assert refusal.value.code == Code.DATA_LOSS
