"""Parses the durations in a URL and in environment variables."""

from pykvd.common.gotext.durations import SECOND, parse_duration


def parse_seconds(field: str, text: str, *, bare_seconds: bool = False) -> float:
    """Convert a positive duration such as `500ms` to seconds; raises ValueError.

    With `bare_seconds`, a number without a unit is accepted too. The error does not quote the text,
    which may be a part of a URL with a password.
    """
    try:
        nanoseconds = parse_duration(f"{text}s" if bare_seconds and text[-1].isdigit() else text)
    except ValueError:
        nanoseconds = 0
    if nanoseconds <= 0:
        number = "seconds, or " if bare_seconds else ""
        raise ValueError(f"{field}: expected {number}a duration such as 5s or 500ms")
    return nanoseconds / SECOND
