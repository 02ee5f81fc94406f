"""Quotas of prefixes as lines and as rows."""

from collections.abc import Callable

from pykvd.common.gotext.numbers import human_bytes
from pykvd.common.gotext.quoting import quote
from pykvd.pb.quota_pb2 import Quota

COLUMNS = ("prefix", "bytes", "max bytes", "keys", "max keys", "state")


def describe(quota: Quota) -> str:
    """Describe a quota, as in `"/a/": bytes 12 kB of 500 MB, keys 3 of 100, enforced`."""
    prefix, size, max_size, keys, max_keys, state = row(quota)
    parts = (
        f"bytes {size}" + (f" of {max_size}" if max_size else ""),
        f"keys {keys}" + (f" of {max_keys}" if max_keys else ""),
    )
    return f"{prefix}: {', '.join(parts)}, {state}"


def row(quota: Quota) -> list[str]:
    """The cells for `COLUMNS`; usage that the caller may not see is `?`."""

    def cells(used: int, most: int, show: Callable[[int], str]) -> list[str]:
        return ["?" if quota.use_hidden else show(used), show(most) if most else ""]

    return [
        quote(quota.prefix),
        *cells(quota.used_bytes, quota.max_bytes, human_bytes),
        *cells(quota.used_keys, quota.max_keys, str),
        "counting" if quota.counting else "warns only" if quota.warn else "enforced",
    ]
