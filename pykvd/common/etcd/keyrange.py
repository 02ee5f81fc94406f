"""The `range_end` of requests that select more than one key."""

from typing import Final

FROM_KEY: Final = b"\0"
"""As a `range_end`: all keys from `key` on."""


def prefix_end(prefix: bytes) -> bytes:
    """The first key above all keys with `prefix`; `FROM_KEY` if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else FROM_KEY
