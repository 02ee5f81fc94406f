"""Warnings and errors for programs that misuse a recipe, such as a lock or an election."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.core.engine import prefix_of
from pykvd.common.caller_warnings import warn_caller

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine


def quoted(key: bytes) -> str:
    """Quote a key or a name for a message."""
    return repr(key.decode(errors="backslashreplace"))


def warn_once(engine: Engine, kind: str, name: bytes, text: str) -> None:
    """Warn, unless this client has already given this kind of warning for this `name`."""
    if not engine.warned.swap((kind, prefix_of(engine) + name), value=True):
        # Never raise the warning, even if warnings are set to be errors: the call may have taken a
        # queue item or a lock by now, which its caller would then never get.
        warn_caller(text, may_raise=False)


def refuse_if_closed(what: str, *, is_closed: bool) -> None:
    """Raise RuntimeError if a `with` block is entered on a closed object."""
    if is_closed:
        text = f"this {what} is closed, and `with` does not start it again: make a new {what}"
        raise RuntimeError(text)
