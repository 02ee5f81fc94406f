"""The client's loggers; `logging` is imported on first use, so programs start sooner."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from logging import Logger


class _Silent:
    """A logger that discards everything, for when `logging` can no longer be imported."""

    def __getattr__(self, _level: str) -> object:
        return lambda *_: None


@cache
def logger() -> Logger:
    """Return the client's logger, which is silent until the program configures `logging`."""
    try:
        import logging  # noqa: PLC0415
    except ImportError:  # Python is exiting, and a finalizer releases a lock
        return cast("Logger", _Silent())

    found = logging.getLogger("pykvd.client")
    found.addHandler(logging.NullHandler())
    return found


@cache
def jobs_logger() -> Logger:
    """Return the logger of `work` and `schedule`, which writes to stderr by default.

    Those calls catch the program's own exceptions, so they must not be silent.
    """
    import logging  # noqa: PLC0415

    found = logging.getLogger("pykvd.jobs")

    def use_last_resort(record: logging.LogRecord) -> bool:
        # `logging` falls back to stderr (`lastResort`) only if it finds no handler at all, and the
        # NullHandler of the logger `pykvd` counts as one. So call the fallback here.
        kinds = {type(each) for each in logging.getLogger("pykvd").handlers}
        is_configured = found.handlers or logging.root.handlers
        if kinds == {logging.NullHandler} and not is_configured and logging.lastResort:
            logging.lastResort.handle(record)
        return True

    found.addFilter(use_last_resort)
    return found
