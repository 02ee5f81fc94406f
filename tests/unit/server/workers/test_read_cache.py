"""What a worker may answer by itself: the two sides of its copies, as the channel joins them."""

from __future__ import annotations

from pykvd.pb.rpc_pb2 import RangeRequest, RangeResponse
from pykvd.server.workers.read_cache import RECORD_BYTES, CachedKeys, ReadCache, key_to_copy
from pykvd.store.mvcc.record import encode_key_value
from pykvd.store.mvcc.store import KeyEvent

KEY = b"k"


def put(key: bytes, value: bytes, revision: int = 2) -> KeyEvent:
    return KeyEvent(key, revision << 32, encode_key_value(key, revision, revision, 1, value, 0))


def value(copy: bytes | None) -> list[bytes]:
    assert copy is not None
    response = RangeResponse.FromString(copy)
    assert response.count == len(response.kvs)
    return [kv.value for kv in response.kvs]


def test_only_plain_single_key_ranges_are_served_from_the_cache() -> None:
    def key(**fields) -> bytes | None:
        return key_to_copy(RangeRequest(**{"key": KEY, **fields}).SerializeToString())

    assert key() == key(limit=1) == KEY
    assert key(key=KEY * 200) == KEY * 200
    others = "revision serializable keys_only count_only sort_order min_mod_revision"
    assert {key(**{name: 1}) for name in others.split()} == {None}
    assert key(range_end=b"l") is key(key=b"") is key_to_copy(b"\n\x05k") is None


def test_a_cached_key_is_updated_by_its_puts_and_deletes() -> None:
    keys = CachedKeys()
    assert value(keys.add(b"k", None)) == []
    events = [put(b"k", b"1"), put(b"other", b"2"), KeyEvent(b"k", 3 << 32 | 1, b"")]
    told = list(keys.changes(events))
    assert [key for key, _ in told] == [KEY, KEY]
    assert [value(copy) for _, copy in told] == [[b"1"], []]


def test_large_records_are_not_cached() -> None:
    keys = CachedKeys()
    large = put(b"k", bytes(RECORD_BYTES))
    assert keys.add(b"k", large.framed) is None
    assert list(keys.changes([put(b"k", b"small")])) == []
    keys.add(b"k", put(b"k", b"small").framed)
    assert list(keys.changes([large, put(b"k", b"small")])) == [(KEY, None)]


def test_a_cache_fill_started_before_the_cache_was_cleared_is_ignored() -> None:
    copies = ReadCache()
    before = copies.epoch
    copies.put(KEY, b"old", before)
    assert copies.clear() != before
    copies.put(KEY, b"old", before)
    assert KEY not in copies
    copies.put(KEY, None, copies.epoch)
    assert KEY in copies
    assert copies.get(KEY) is None


def test_the_cache_reports_full_at_its_byte_limit() -> None:
    copies = ReadCache(total_bytes=2000)
    copies.put(b"a", bytes(1000), copies.epoch)
    copies.put(b"a", bytes(1100), copies.epoch)
    assert not copies.full
    copies.put(b"b", bytes(900), copies.epoch)
    assert copies.full
    copies.clear()
    assert not copies.full
