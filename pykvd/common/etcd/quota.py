"""The figures of the space quota that members and pykvctl share."""

#: The default size limit of the store, the same as etcd's.
DEFAULT_BYTES = 2 << 30
#: Space counts as short above this fraction of the quota; a NOSPACE alarm ends below it.
SHORT = 0.8
#: The store's file counts as full above this fraction of its quota, unless `ROOM` bytes are left.
FULL = 0.95
#: Writes go on while this many bytes are left below the quota: ten requests of the largest usual
#: size.
ROOM = 16 << 20
#: The bytes by which a write that adds no key may exceed the quota of a prefix. The value is part
#: of feature level 3.
HEADROOM_STEP = 8 << 10


def writable_size(quota: float) -> float:
    """The size below which a member's file has room for writes."""
    return max(FULL * quota, quota - ROOM)
