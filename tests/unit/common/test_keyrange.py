"""Ranges of keys as requests name them."""

import pytest

from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end


@pytest.mark.parametrize(
    ("prefix", "end"),
    [
        (b"a", b"b"),
        (b"a\xff", b"b"),
        (b"a\xff\xff", b"b"),
        (b"a\x00", b"a\x01"),
        (b"\x00", b"\x01"),
        (b"\xff\xff", FROM_KEY),
        (b"", FROM_KEY),
    ],
)
def test_prefix_end_returns_the_first_key_after_the_prefix(prefix: bytes, end: bytes) -> None:
    assert prefix_end(prefix) == end
