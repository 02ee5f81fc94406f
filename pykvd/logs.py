"""The documented import path of `open_log`."""

from pykvd.common.logs import open_log

__all__ = ["open_log"]
