"""Lets a signal handler use the client while another call of the client is under way in its thread.

Until the handler returns, the interrupted call may hold a connection's lock, or be the reader of a
shared socket or watch stream. A call in the handler that waited for those would deadlock. So calls
at each *depth*, the number of interrupted calls on the same stack, have their own connections and
streams.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, TypeVar, TypeVarTuple

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

depth: Final = ContextVar("pykvd_depth", default=0)
"""The depth of the current call. A helper thread inherits the value of the call that started it."""


def deeper(function: Callable[[*Ts], T], *arguments: *Ts) -> T:
    """Call `function` with `depth` raised by one, for a signal handler that may interrupt it."""
    before = depth.get()
    try:
        depth.set(before + 1)
        return function(*arguments)
    finally:
        depth.set(before)
