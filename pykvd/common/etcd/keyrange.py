"""The `range_end` of requests that select more than one key."""

from typing import Final

FROM_KEY: Final = b"\0"
"""As a `range_end`: all keys from `key` on."""


def prefix_end(prefix: bytes) -> bytes:
    """The first key above all keys with `prefix`; `FROM_KEY` if there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else FROM_KEY


def ends_within_name(prefix: bytes) -> bool:
    """Whether a prefix ends with a letter or digit, as `/app`, which also matches `/app-prod`."""
    return prefix.decode(errors="replace")[-1:].isalnum()


def is_beside(key: bytes, prefix: bytes) -> bool:
    """Whether a key matches `prefix` only in mid-name, as `/app-prod/db` matches `/app`."""
    if not (key.startswith(prefix) and ends_within_name(prefix)):
        return False
    return key[len(prefix) : len(prefix) + 1] not in {b"", b"/"}


def common_prefix(keys: list[bytes]) -> bytes:
    """The longest prefix of all keys, of which there is at least one."""
    shared = min(keys)
    last = max(keys)
    for at, byte in enumerate(shared):
        if byte != last[at]:
            return shared[:at]
    return shared
