"""bbolt files: what is written is read again, and damage is an error, never a loop."""

import io
from bisect import bisect_left
from collections.abc import Sequence
from struct import pack_into

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.store.etcdfiles.bolt.pages import (
    BRANCH,
    BUCKET,
    HEADER,
    IS_BUCKET,
    PAGE_SIZES,
    BoltError,
)
from pykvd.store.etcdfiles.bolt.reader import is_bolt, open_root, read_meta
from pykvd.store.etcdfiles.bolt.writer import BoltWriter, TreeWriter
from tests.unit.store.etcdfiles.bolt.invariants import check

Buckets = dict[bytes, dict[bytes, bytes]]

# Long keys make deep trees of few entries; long values go over several pages.
KEYS = st.binary(min_size=1, max_size=12) | st.integers(0, 99).map(lambda n: b"%0500d" % n)
VALUES = st.binary(max_size=20) | st.integers(0, 9000).map(lambda n: b"x" * n)
BUCKETS = st.dictionaries(
    st.binary(min_size=1, max_size=8), st.dictionaries(KEYS, VALUES, max_size=60), max_size=4
)


def written(buckets: Buckets, page_size: int = 4096) -> bytes:
    """The file that holds these buckets."""
    file = io.BytesIO()
    writer = BoltWriter(file, page_size)
    for name, content in buckets.items():
        writer.write_bucket(name, sorted(content.items()))
    writer.finish()
    return file.getvalue()


def read(data: bytes) -> Buckets:
    """All buckets of a file."""
    return {name: dict(bucket.items()) for name, bucket in open_root(data).buckets()}


@given(BUCKETS, st.sampled_from(PAGE_SIZES), KEYS)
def test_written_buckets_are_read_back_unchanged(
    buckets: Buckets, page_size: int, start: bytes
) -> None:
    data = written(buckets, page_size)
    check(data)
    assert is_bolt(data)
    assert len(data) == read_meta(data).pages * page_size
    assert read(data) == buckets
    for name, bucket in open_root(data).buckets():
        keys = sorted(buckets[name])
        assert [key for key, _ in bucket.items()] == keys
        assert [key for key, _ in bucket.items(start)] == keys[bisect_left(keys, start) :]
        assert bucket.last() == (keys[-1] if keys else None)


def test_a_tree_of_many_levels_is_read_back_and_searchable() -> None:
    content = {b"%0400d" % n: b"%d" % n for n in range(3000)}
    data = written({b"deep": content}, 1024)
    ((_, bucket),) = open_root(data).buckets()
    assert dict(bucket.items()) == content
    assert next(bucket.items(b"%0400d" % 2999))[1] == b"2999"


def height_of(leaves: int, key_bytes: int, page_size: int) -> int:
    """Check a tree with one key in each leaf; returns its height."""
    value = bytes(page_size // 2)
    content = {b"%0*d" % (key_bytes, number): value for number in range(leaves)}
    data = written({b"key": content}, page_size)
    assert read(data) == {b"key": content}
    return check(data)[b"key"]


@pytest.mark.parametrize("key_bytes", [200, 300, 480, 1100])
def test_every_number_of_leaves_gives_a_tree_that_bbolt_can_change(key_bytes: int) -> None:
    """A branch has room for four, three, two or none of these keys."""
    heights = [height_of(leaves, key_bytes, 1024) for leaves in range(70)]
    assert set(heights) >= {1, 2, 3, 4}


#: A branch of 4096 bytes has room for 123 of etcd's revision keys.
@pytest.mark.parametrize(
    "leaves",
    [
        [*range(120, 127), *range(242, 250)],
        pytest.param(range(122 * 123 - 3, 123 * 123 + 4), marks=pytest.mark.long),
    ],
)
def test_a_tree_gains_a_level_at_the_leaf_counts_of_etcds_page_size(leaves: Sequence[int]) -> None:
    heights = [height_of(each, 17, 4096) for each in leaves]
    assert heights[-1] == heights[0] + 1


def test_nested_buckets_are_read_back() -> None:
    file = io.BytesIO()
    writer = BoltWriter(file)
    inner = TreeWriter(writer)
    inner.add(b"k", b"v")
    outer = TreeWriter(writer)
    outer.add(b"a", BUCKET.pack(inner.finish(), 0), IS_BUCKET)
    outer.add(b"b", b"plain")
    writer.add_bucket(b"outer", outer.finish())
    writer.finish()
    ((_, bucket),) = open_root(file.getvalue()).buckets()
    assert dict(bucket.items()) == {b"b": b"plain"}
    assert [(name, dict(each.items())) for name, each in bucket.buckets()] == [(b"a", {b"k": b"v"})]


SOME = {b"key": {b"%06d" % n: b"v" * (n % 400) for n in range(400)}, b"meta": {b"a": b"b"}}


@given(st.data())
def test_reading_a_randomly_damaged_file_raises_bolt_error_or_returns_bounded_data(
    data: st.DataObject,
) -> None:
    content = bytearray(written(SOME, 1024))
    size = len(content)
    for _ in range(data.draw(st.integers(1, 3))):
        # The heads of pages and elements are where damage leads astray.
        page = data.draw(st.integers(0, size // 1024 - 1)) * 1024
        place = page + data.draw(st.integers(0, 60) | st.integers(0, 1020))
        width, number = data.draw(st.sampled_from([("<B", 255), ("<H", 65535), ("<I", 2**32 - 1)]))
        pack_into(width, content, min(place, size - 4), data.draw(st.integers(0, number)))
    try:
        found = read(bytes(content))
    except BoltError:
        return
    assert sum(map(len, found.values())) <= 401


@pytest.mark.parametrize("page_size", [1024, 4096, 65536])
def test_a_file_with_one_damaged_meta_page_is_read_through_the_second_meta_page(
    page_size: int,
) -> None:
    content = written(SOME, page_size)
    for number, left in ((0, 1), (1, 2)):
        damaged = bytearray(content)
        damaged[number * page_size + HEADER.size + 20] ^= 1
        assert read_meta(bytes(damaged)).txid == left
        assert read(bytes(damaged)) == SOME


def test_a_truncated_or_foreign_file_is_refused() -> None:
    content = written(SOME)
    with pytest.raises(BoltError, match=r"^it is cut short: \d+ bytes of \d+ are there$"):
        open_root(content[:-1])
    for data in (b"", b"garbage", bytes(100_000)):
        assert not is_bolt(data)
        with pytest.raises(BoltError, match="not a bbolt file"):
            open_root(data)


def test_pages_that_form_a_cycle_raise_an_error() -> None:
    content = bytearray(written(SOME, 1024))
    pages = range(2048, len(content), 1024)
    root = max(at for at in pages if HEADER.unpack_from(content, at)[1] == BRANCH)
    # The first child becomes the branch itself.
    pack_into("<Q", content, root + HEADER.size + 8, root // 1024)
    with pytest.raises(BoltError, match=rf"^page {root // 1024}: .*in a cycle$"):
        read(bytes(content))
