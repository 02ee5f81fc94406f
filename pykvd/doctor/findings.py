"""The result of one of the doctor's checks, and helpers for wording it."""

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from pykvd.doctor.facts import MemberFacts
from pykvd.doctor.windows import Window

DAY_S = 86400
CHECK_DNS = "check the name's DNS records, and that each name server in /etc/resolv.conf answers"


class Severity(IntEnum):
    """How bad a finding is; a note needs no action."""

    OK = 0
    NOTE = 1
    WARNING = 2
    CRITICAL = 3


class Finding(NamedTuple):
    """What one check has found, and what to do about it. Commands in `advice` are in backticks."""

    severity: Severity
    text: str
    advice: str = ""


def span(seconds: float) -> str:
    """Spell a number of seconds in its two largest units, such as "3d4h"."""
    if seconds < 1:
        return f"{max(seconds, 0) * 1000:.0f}ms"
    whole = int(seconds)
    parts = zip(
        (whole // DAY_S, whole // 3600 % 24, whole // 60 % 60, whole % 60), "dhms", strict=True
    )
    shown = [f"{count}{unit}" for count, unit in parts]
    first = next(at for at, text in enumerate(shown) if not text.startswith("0"))
    return "".join(text for text in shown[first : first + 2] if not text.startswith("0"))


def lately(window: Window) -> str:
    """Spell the period that a window of metrics covers, such as "in the last 5m"."""
    return f"in the last {span(window.seconds)}"


def names(members: Iterable[MemberFacts]) -> str:
    """The names of members, as a list in a sentence."""
    return ", ".join(each.name for each in members)
