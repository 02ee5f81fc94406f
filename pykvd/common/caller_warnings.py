"""Issues Python warnings to a program that uses pykvd, because it may show no log."""

import sys
import warnings
from contextvars import ContextVar
from types import FrameType
from typing import Any

#: The modules whose stack frames are skipped to find the program's own call of pykvd.
_PASSING = ("pykvd.", "contextlib", "asyncio.", "weakref")

waiting_caller: ContextVar[list[FrameType]] = ContextVar("pykvd_waiting_caller")
"""While one thread runs a call for another, this holds the frame of the waiting caller."""


def warn_caller(
    text: str, category: type[Warning] = RuntimeWarning, *, may_raise: bool = True
) -> None:
    """Warn at the line that has called pykvd.

    `may_raise`: whether `-W error` fails the call. If not, it prints the warning.
    """
    filename, line, names = _caller()
    module = str(names.get("__name__"))
    registry = names.setdefault("__warningregistry__", {})
    try:
        warnings.warn_explicit(text, category, filename, line, module, registry)
    except category:
        if may_raise:
            raise
        warnings.showwarning(category(text), category, filename, line)


def _caller() -> tuple[str, int, dict[str, Any]]:
    """Return the file, line and globals of the place where the user's program called pykvd."""
    frame = next(iter(waiting_caller.get(())), sys._getframe(1))
    while (outer := frame.f_back) and str(frame.f_globals.get("__name__")).startswith(_PASSING):
        frame = outer
    return frame.f_code.co_filename, frame.f_lineno or 0, frame.f_globals
