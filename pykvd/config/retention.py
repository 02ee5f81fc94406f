"""Parses the retention of auto compaction."""

from __future__ import annotations

import re

from pykvd.config.values import parse_duration, quote

_COUNT = re.compile(r"\+?[0-9]+", re.ASCII)
_HOUR = 3600.0


def parse_retention(mode: str, text: str) -> float:
    """The history to keep: seconds in mode `periodic`, revisions in `revision`; 0 keeps all.

    A whole number means hours in mode `periodic`. Raises ValueError with etcd's text; a duration in
    mode `revision` keeps all, as it does in effect in etcd, which counts its nanoseconds.
    """
    if _COUNT.fullmatch(text):
        return int(text) * (_HOUR if mode == "periodic" else 1)
    try:
        seconds = parse_duration(text)
    except ValueError as error:
        raise ValueError(f"error parsing CompactionRetention: {error}") from None
    if seconds < 0:
        raise ValueError(
            f"error parsing CompactionRetention: {quote(text)} is not valid for {mode}"
        )
    return 0 if is_ignored(mode, text) else seconds


def is_ignored(mode: str, text: str) -> bool:
    """Whether a retention has no effect, because it is a duration in the mode `revision`."""
    return mode == "revision" and not _COUNT.fullmatch(text)
