"""Key ranges of the API: everything with a prefix, everything from a key on."""

from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end

__all__ = ["ZERO", "is_beside", "key_range", "prefix_end"]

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


def is_beside(key: bytes, prefix: bytes) -> bool:
    """Whether a key has the prefix without lying below it, as `/app-prod/db` has `/app`."""
    if not (key.startswith(prefix) and prefix.decode(errors="replace")[-1:].isalnum()):
        return False
    return key[len(prefix) : len(prefix) + 1] not in {b"", b"/"}
