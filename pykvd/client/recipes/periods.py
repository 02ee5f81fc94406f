"""Divides time into the periods of a schedule. No I/O, and no clock.

Moments are compared in UTC, because Python compares two times of one zone by their faces alone.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, tzinfo
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_CRON_FIELDS: Final = 5
_LONGEST: Final = timedelta(days=36_500)


class Periods:
    """The periods of a length or of a cron expression. Raises TypeError or ValueError."""

    def __init__(self, when: timedelta | str, tz: tzinfo) -> None:
        if not isinstance(tz, tzinfo):
            raise TypeError(f"tz: expected a time zone such as a ZoneInfo, got {type(tz).__name__}")
        if not isinstance(when, timedelta | str):
            kind = type(when).__name__
            raise TypeError(f"when: expected a timedelta or a cron expression, got {kind}")
        if isinstance(when, timedelta) and not timedelta(0) < when <= _LONGEST:
            raise ValueError("when: expected a length above 0, and of at most 100 years")
        # With a sixth field for seconds, cronsim skips a run when daylight saving begins.
        if isinstance(when, str) and len(when.split()) != _CRON_FIELDS:
            raise ValueError("when: expected five fields, as in '0 3 * * *', or a timedelta")
        self._when = when
        self.tz = tz

    def around(self, now: datetime) -> tuple[datetime, datetime]:
        """Return the start and the end of the period that contains `now`; all three are in UTC."""
        if isinstance(self._when, timedelta):
            start = now - (now - EPOCH) % self._when
            return start, start + self._when
        # Within an hour that the clocks repeat, the search backwards can miss the latest start.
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
            matches = CronSim(expression, origin.astimezone(self.tz), reverse)
        except CronSimError as error:
            raise ValueError(f"when: {expression!r} is no cron expression: {error}") from None
        # When the clocks go back, an hour that the expression names counts only the first time.
        names_hours = not expression.split()[1].startswith("*")
        return (each.astimezone(UTC) for each in matches if not (names_hours and each.fold))
