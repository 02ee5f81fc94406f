"""The figures of the space quota that members and pykvctl share."""

#: etcd's default.
DEFAULT_BYTES = 2 << 30
#: Space is short above this part of the quota; an alarm ends below it.
SHORT = 0.8
#: A file counts as full above this part of its quota, unless `ROOM` is left.
FULL = 0.95
#: Bytes below a quota that let writes go on: ten requests of the largest usual size.
ROOM = 16 << 20
#: Bytes by which a write that adds no key may exceed the quota of a prefix; part of level 3.
HEADROOM_STEP = 8 << 10


def writable_size(quota: float) -> float:
    """The size below which a member's file has room for writes."""
    return max(FULL * quota, quota - ROOM)
