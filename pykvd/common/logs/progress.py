"""Log lines about work that takes long."""

from pykvd.common import clocks
from pykvd.common.logs import get_logger

#: Seconds before the first line, and between two.
INTERVAL_S = 5.0

_log = get_logger("server")


class Progress:
    """Logs `text` with the share that is done, counted in `unit`. Short work logs nothing."""

    def __init__(self, text: str, unit: str) -> None:
        self._text, self._unit = text, unit
        self._told = clocks.monotonic()

    def __call__(self, done: int, total: int) -> None:
        """Note that `done` of `total` are done."""
        if (now := clocks.monotonic()) - self._told >= INTERVAL_S:
            self._told = now
            _log.info(f"{self._text}: {done} of {total} {self._unit}")
