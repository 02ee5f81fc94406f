"""Divides time into the periods of a schedule. No I/O, and no clock.

A *period* lasts from one scheduled time to the next. Times are compared in UTC: Python compares two
times of one zone by the wall clock, which repeats an hour when daylight saving ends.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client.inputs import arguments
from pykvd.common.gotext.durations import format_as_typed, from_timedelta

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.common.clocks import Duration

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_HOURS: Final = 24
_LONGEST: Final = timedelta(days=36_500)
_NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class _Field(NamedTuple):
    """A field of a cron expression. It has `size` values, each about `units` of a `unit` long."""

    size: int
    name: str
    unit: str
    units: int = 1


_FIELDS: Final = (
    _Field(60, "minutes of an hour", "minutes"),
    _Field(_HOURS, "hours of a day", "hours"),
    _Field(31, "days of a month", "days"),
    _Field(12, "months of a year", "days", 30),
    _Field(7, "days of a week", "days"),
)


class Periods:
    """Periods of a fixed length, or from a cron expression. Raises TypeError or ValueError."""

    def __init__(self, when: Duration | str, tz: tzinfo) -> None:
        self.tz = _checked_zone(tz)
        self.zone = _name_of(self.tz)
        """The time zone's name, chosen so that all processes store the same text for one zone."""
        self.is_cron = isinstance(when, str)
        self._when = _cron_expression(when) if isinstance(when, str) else _length(when)

    @property
    def expression(self) -> str:
        """The schedule as text: a five-field cron expression, or a period length as `every 1h`."""
        if isinstance(self._when, str):
            return self._when
        return f"every {format_as_typed(from_timedelta(self._when))}"

    def around(self, now: datetime) -> tuple[datetime, datetime]:
        """Return the start and the end of the period that contains `now`; all three are in UTC."""
        if isinstance(self._when, timedelta):
            start = now - (now - EPOCH) % self._when
            return start, start + self._when
        # In the hour that repeats when daylight saving ends, cronsim's backward search can skip the
        # last scheduled time before `now`. So search forwards from the time that it finds.
        for start in self._starts(self._when, now, reverse=True):
            if start <= now:
                latest = start
                for end in self._starts(self._when, start, reverse=False):
                    if end > now:
                        return latest, end
                    latest = max(latest, end)
        raise ValueError(f"when: {self._when!r} matches no date")

    def _starts(self, expression: str, origin: datetime, *, reverse: bool) -> Iterator[datetime]:
        try:
            from cronsim import CronSim, CronSimError  # noqa: PLC0415 - an extra of pykvd-client
        except ModuleNotFoundError as missing:
            text = "a cron expression needs cronsim: install the extra `cron` of pykvd-client"
            raise ModuleNotFoundError(text, name=missing.name) from None
        try:
            is_every_hour = len(CronSim(expression, origin).hours) == _HOURS
            spelled = _for_daylight_saving(expression, is_every_hour=is_every_hour)
            matches = CronSim(spelled, origin.astimezone(self.tz), reverse)
        except CronSimError as error:
            raise ValueError(f"when: {expression!r} is no cron expression: {error}") from None
        return (each.astimezone(UTC) for each in matches)


def _for_daylight_saving(expression: str, *, is_every_hour: bool) -> str:
    """Spell an expression so that it has a star in its minute or hour only if it has every hour.

    cronsim adjusts for daylight saving only if neither field begins with a star. Without that
    adjustment, `*/20 2 * * *` would not run when the clocks skip 2:00, and run again when they
    repeat it. With that adjustment, `0 0-23 * * *` would leave out the repeated hour.
    """
    minute, hour, days = expression.split(maxsplit=2)
    if is_every_hour:
        return f"{minute} * {days}"
    return f"{minute.replace('*', '0-59')} {hour.replace('*', '0-23')} {days}"


def _cron_expression(text: str) -> str:
    fields = _NICKNAMES.get(text.strip().lower(), text).split()
    # Refuse a sixth field, for seconds: with one, cronsim skips a scheduled time when daylight
    # saving begins.
    if len(fields) != len(_FIELDS):
        raise ValueError(
            f"when: expected five fields as in '0 3 * * *', one of {', '.join(_NICKNAMES)}, "
            "a timedelta, or a number of seconds"
        )
    for text_of_field, field in zip(fields, _FIELDS, strict=True):
        _check_steps(text_of_field, field)
    return " ".join(fields)


def _check_steps(text: str, field: _Field) -> None:
    """Refuse a step that is larger than its field: `*/90` in the minutes would mean hourly."""
    for step in map(int, re.findall(r"/(\d+)", text)):
        if step > field.size:
            count = step * field.units
            raise ValueError(
                f"when: the step in {text!r} is larger than the {field.size} {field.name}, so only "
                "the first would match; give the length of the period instead: "
                f"timedelta({field.unit}={count}), or {count}{field.unit[0]} to pykvctl"
            )


def _length(given: object) -> timedelta:
    length = timedelta(seconds=arguments.seconds("when", given, _LONGEST.total_seconds()))
    if not length:
        raise ValueError("when: expected at least a microsecond")
    return length


def _checked_zone(tz: object) -> tzinfo:
    """Check `tz`, and replace a pytz zone by a ZoneInfo.

    A pytz zone keeps one UTC offset in date arithmetic, so it would miss daylight saving changes.
    """
    if not isinstance(tz, tzinfo):
        raise TypeError(f"tz: expected a time zone such as a ZoneInfo, got {type(tz).__name__}")
    name = getattr(tz, "zone", None)
    if not (hasattr(tz, "localize") and name) or name == "UTC":
        return tz
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # noqa: PLC0415 - a Python may lack it

    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError:
        raise ValueError(f"tz: zoneinfo does not know {name!r}: install tzdata") from None


def _name_of(tz: tzinfo) -> str:
    if isinstance(key := getattr(tz, "key", None), str) and key:  # the name of a ZoneInfo
        return key
    # All processes of a schedule must get the same name for this zone, but `str(tz)` may contain a
    # path or a memory address. So name the zone by its UTC offsets in January and July.
    offsets = (datetime(2025, month, 1, tzinfo=tz).utcoffset() for month in (1, 7))
    return "/".join(dict.fromkeys(str(timezone(each or timedelta())) for each in offsets))
