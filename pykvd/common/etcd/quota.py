"""The figures of the space quota that members and pykvctl share."""

#: etcd's default.
DEFAULT_BYTES = 2 << 30
#: Space is short above this part of the quota; an alarm ends below it.
SHORT = 0.8
