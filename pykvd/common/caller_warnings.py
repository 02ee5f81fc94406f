"""Warnings for a program, which may show no log."""

import sys
import warnings


def warn_caller(text: str, *, may_raise: bool = True) -> None:
    """Warn at the line that has called pykvd. `may_raise`: whether `-W error` fails the call."""
    frame, level = sys._getframe(), 1
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("pykvd."):
        frame, level = frame.f_back, level + 1
    try:
        warnings.warn(text, RuntimeWarning, stacklevel=level)
    except RuntimeWarning:
        if may_raise:
            raise


class Reminder:
    """For a result that does nothing until it is used: warns with `text` when it is dropped.

    Its owner empties `text` at the first use.
    """

    __slots__ = ("text",)

    def __init__(self, text: str = "") -> None:
        self.text = text

    def __del__(self) -> None:
        if self.text:
            try:
                warn_caller(self.text)
            except RuntimeWarning:  # `-W error`, but nothing can be raised from here
                import logging  # noqa: PLC0415 - clients start sooner

                logging.getLogger("pykvd").warning("%s", self.text)
