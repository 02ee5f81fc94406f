"""Log lines about work that takes long."""

from pykvd.common import clocks
from pykvd.common.logs import get_logger

#: Seconds between two progress lines in the log.
INTERVAL_S = 5.0
#: The first progress line comes after this fraction of the interval, so that it appears within two
#: seconds of a program's start.
_FIRST_SHARE = 0.25

_log = get_logger("server")


class Progress:
    """Logs `text` with the share that is done, counted in `unit`. Short work logs nothing."""

    def __init__(self, text: str, unit: str) -> None:
        self._text = text
        self._unit = unit
        self._due = clocks.monotonic() + _FIRST_SHARE * INTERVAL_S

    def __call__(self, done: int, total: int) -> None:
        """Report that `done` of `total` units are finished; log that if a line is due."""
        if (now := clocks.monotonic()) >= self._due:
            self._due = now + INTERVAL_S
            _log.info(f"{self._text}: {done} of {total} {self._unit}")
