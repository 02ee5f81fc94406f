"""The keys of many records, with lengths that take one, two or three bytes."""

import pytest

from pykvd.store.mvcc.record import encode_key_value, keys_of


@pytest.mark.parametrize("size", [9, 300, 20_000])
@pytest.mark.parametrize("key_size", [4, 200])
@pytest.mark.parametrize("longer", [-1, 0, 1])
def test_keys_are_extracted_from_equal_sized_records_with_different_key_lengths(
    size, key_size, longer
) -> None:
    pairs = [(bytes([number]) * key_size, bytes(size)) for number in range(100)]
    pairs[50] = b"k" * (key_size + longer), bytes(size - longer)
    records = [encode_key_value(key, 2, 2, 1, value, 0) for key, value in pairs]
    assert keys_of(records) == [key for key, _ in pairs]
