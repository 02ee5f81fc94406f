"""The figures of the space quota that members and pykvctl share."""

#: The default size limit of the store, the same as etcd's.
DEFAULT_BYTES = 2 << 30
#: Above this fraction of the store's quota, space counts as running out. A NOSPACE alarm ends when
#: usage falls below it.
SHORT = 0.8
#: The store's file counts as full above this fraction of its quota, unless `ROOM` bytes are left.
FULL = 0.95
#: The store's file does not count as full while this many bytes are left below its quota: enough
#: for ten requests of the largest usual size.
ROOM = 16 << 20
#: The bytes by which a write that adds no key may exceed the quota of a key prefix. The value must
#: not change: all members at feature level 3 (release 0.4) apply it.
HEADROOM_STEP = 8 << 10


def writable_size(quota: float) -> float:
    """Return the size at which a store's file counts as full, given its `quota` in bytes."""
    return max(FULL * quota, quota - ROOM)
