"""Key ranges of the API: everything with a prefix, everything from a key on."""

from pykvd.common.keyrange import FROM_KEY, prefix_end

__all__ = ["ZERO", "key_range", "prefix_end"]

#: As a range end: no upper bound. As a key together with it: all keys.
ZERO = FROM_KEY


def key_range(
    key: bytes, range_end: bytes = b"", *, prefix: bool = False, from_key: bool = False
) -> tuple[bytes, bytes]:
    """Key and range end of a request."""
    if prefix:
        return key or ZERO, prefix_end(key)
    if from_key:
        return key or ZERO, ZERO
    return key, range_end
