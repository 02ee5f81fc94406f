"""Durations as package time writes and reads them; values are integer nanoseconds.

Unlike in Go, days (`d`, 24 hours) and weeks (`w`) are read too. They are never written.
"""

import re
from datetime import timedelta

from pykvd.common.gotext.quoting import quote

NANOSECOND = 1
MICROSECOND = 1_000
MILLISECOND = 1_000_000
SECOND = 1_000_000_000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
WEEK = 7 * DAY
YEAR = 365 * DAY

_UNITS = {
    "ns": NANOSECOND,
    "us": MICROSECOND,
    # Go accepts two look-alike letters in "µs": the micro sign (U+00B5) and Greek mu (U+03BC).
    "µs": MICROSECOND,
    "μs": MICROSECOND,
    "ms": MILLISECOND,
    "s": SECOND,
    "m": MINUTE,
    "h": HOUR,
    "d": DAY,
    "w": WEEK,
}
# The length limit of a duration's text; Python refuses integers of several thousand digits.
_MAX_CHARS = 1000
_ITEM = r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)"
_WHOLE_DAYS = r"(\d{1,18})([dw])"
#: Matches a number of years, of months, or both, as other backup tools and people write them.
_CALENDAR = re.compile(
    r"(?:([0-9]{1,4}) ?(?i:y|yrs?|years?))?(?:([0-9]{1,4}) ?(?:M|(?i:mos?|mons?|months?)))?"
)


def parse_duration(text: str) -> int:
    """Nanoseconds of a text such as `1m30s`; ValueError has the text of time.ParseDuration."""
    quoted = quote(text)
    rest = text[1:] if text[:1] in {"+", "-"} else text
    if rest == "0":
        return 0
    if not rest or len(rest) > _MAX_CHARS:
        raise ValueError(f"time: invalid duration {quoted}")
    total = 0
    while rest:
        item = re.match(_ITEM, rest)
        if item is None or not (item[1] or item[2]):
            raise ValueError(f"time: invalid duration {quoted}")
        unit = item[3]
        if not unit:
            raise ValueError(f"time: missing unit in duration {quoted}")
        if unit not in _UNITS:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quoted}")
        scale = _UNITS[unit]
        fraction = item[2] or ""
        total += int(item[1] or "0") * scale + int(fraction or "0") * scale // 10 ** len(fraction)
        rest = rest[item.end() :]
    if total >= 1 << 63:
        raise ValueError(f"time: invalid duration {quoted}")
    return -total if text.startswith("-") else total


def parse_span(text: str) -> int:
    """As `parse_duration`, but leading days and weeks may exceed Go's limit of 292 years."""
    total = 0
    rest = text
    while found := re.match(_WHOLE_DAYS, rest):
        total += int(found[1]) * _UNITS[found[2]]
        rest = rest[found.end() :] or "0"
    return total + parse_duration(rest)


def as_count(text: str, unit: int) -> str:
    """Rewrite a duration as a whole number of `unit`: `10m` is `600` seconds.

    Any other text stays, for a parser of numbers to read, or to refuse in etcd's words.
    """
    try:
        count, rest = divmod(parse_span(text), unit)
    except ValueError:
        return text
    return text if rest else str(count)


def in_days(text: str) -> str:
    """Spell months or years in days, such as `180d` for `6mo`; empty for any other text."""
    found = _CALENDAR.fullmatch(text)
    if not (found and text):
        return ""
    more_years, months = divmod(int(found[2] or 0), 12)
    years = int(found[1] or 0) + more_years
    return f"{365 * years + 30 * months}d"


def from_timedelta(duration: timedelta) -> int:
    """Return the exact number of nanoseconds in a timedelta."""
    return duration // timedelta(microseconds=1) * MICROSECOND


def format_as_typed(nanoseconds: int) -> str:
    """Format a duration without the parts that are zero: `24h`, `1h30m`."""
    return re.sub("(?<=[hm])0[ms]", "", format_duration(nanoseconds))


def format_duration(nanoseconds: int) -> str:
    """Format a duration as Go does, in its shortest exact form: `0s`, `1.5ms`, `1h0m0.5s`."""
    if nanoseconds == 0:
        return "0s"
    sign = "-" if nanoseconds < 0 else ""
    value = abs(nanoseconds)
    if value < SECOND:
        for unit, scale in (("ms", MILLISECOND), ("µs", MICROSECOND), ("ns", NANOSECOND)):
            if value >= scale:
                return f"{sign}{_decimal(value, scale)}{unit}"
    text = f"{_decimal(value % MINUTE, SECOND)}s"
    minutes = value // MINUTE
    if minutes:
        text = f"{minutes % 60}m{text}"
    if minutes >= 60:
        text = f"{minutes // 60}h{text}"
    return sign + text


def _decimal(value: int, scale: int) -> str:
    whole, rest = divmod(value, scale)
    if not rest:
        return str(whole)
    digits = len(str(scale)) - 1
    return f"{whole}.{rest:0{digits}d}".rstrip("0")
