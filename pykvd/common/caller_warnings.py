"""Warnings for a program, which may show no log."""

import sys
import warnings
from opcode import opmap
from types import CodeType, FrameType
from typing import NamedTuple

#: Modules between a program's call and our code.
_PASSING = ("pykvd.", "contextlib", "asyncio.tasks")
#: Modules that run a call apart from the frame that made it.
_SCHEDULERS = ("asyncio", "concurrent", "threading", "gevent", "anyio", "uvloop")


class CallSite(NamedTuple):
    """A line of the program."""

    filename: str = "<unknown>"
    line: int = 0
    module: str = "pykvd"

    @staticmethod
    def find() -> "CallSite | None":
        """The line that is calling pykvd; None if a pool or a task of its own runs the call."""
        frame: FrameType | None = sys._getframe(1)
        while frame:
            module = frame.f_globals.get("__name__", "")
            if not module.startswith(_PASSING):
                if module.partition(".")[0] in _SCHEDULERS:
                    return None
                return CallSite(frame.f_code.co_filename, frame.f_lineno, module)
            frame = frame.f_back
        return None

    def warn(self, text: str) -> None:
        """Warn at this line. `-W error` only shows it: the call may hold a job or a lock by now."""
        try:
            warnings.warn_explicit(text, RuntimeWarning, self.filename, self.line, self.module)
        except RuntimeWarning as warning:
            warnings.showwarning(
                warning.with_traceback(None), RuntimeWarning, self.filename, self.line
            )


def warn_caller(
    text: str, category: type[RuntimeWarning] = RuntimeWarning, *, may_raise: bool = True
) -> None:
    """Warn at the line that has called pykvd. `may_raise`: whether `-W error` fails the call."""
    try:
        warnings.warn(text, category, stacklevel=_caller()[1])
    except RuntimeWarning:
        if may_raise:
            raise


def _caller() -> tuple[FrameType, int]:
    """The frame that has called pykvd, and its `stacklevel` for the function that asks."""
    frame, level = sys._getframe(1), 1
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("pykvd."):
        frame, level = frame.f_back, level + 1
    return frame, level


class Reminder:
    """For a result that does nothing until it is used: warns with `text` if it is ignored.

    That is, if the call is a statement of its own. A result that the program has kept may be given
    up rightly, as when an exception passes; it warns only with `even_if_kept`. Its owner empties
    `text` at the first use.
    """

    __slots__ = ("_code", "_even_if_kept", "_offset", "text")
    _code: CodeType
    _offset: int

    def __init__(self, text: str = "", *, even_if_kept: bool = False) -> None:
        self._even_if_kept = even_if_kept
        self.text = text
        if text:
            self.note_call()

    def note_call(self) -> None:
        """Remember the program's call that now returns the result."""
        frame, _ = _caller()
        self._code, self._offset = frame.f_code, frame.f_lasti

    def _is_ignored(self) -> bool:
        """Whether the instruction after that call is discarding the result."""
        frame, _ = _caller()
        # An instruction has two bytes, and the caches between instructions are zeros.
        since = self._code.co_code[self._offset + 2 : frame.f_lasti + 1 : 2]
        return frame.f_code is self._code and [*since.lstrip(b"\0")] == [opmap["POP_TOP"]]

    def __del__(self) -> None:
        if self.text and (self._even_if_kept or self._is_ignored()):
            try:
                warn_caller(self.text)
            except RuntimeWarning:  # `-W error`, but nothing can be raised from here
                import logging  # noqa: PLC0415 - clients start sooner

                logging.getLogger("pykvd").warning("%s", self.text)
