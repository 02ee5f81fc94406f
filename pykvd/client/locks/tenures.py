"""Passes a holder's acquisitions on to the tasks that it starts, through `contextvars`.

A *tenure* stands for one acquisition in a context. It refers to the acquisition weakly, because a
context can outlive the client.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.locks.acquisitions import BaseAcquisition

_tenures: ContextVar[tuple[Tenure, ...]] = ContextVar("pykvd_tenures", default=())


class Tenure:
    """Stands for an acquisition, or at first for the pending call that may make one."""

    def __init__(self, call: Callable[[], object] | None) -> None:
        self._call = weakref.ref(call) if call else None
        self._use: weakref.ref[BaseAcquisition[Any]] | None = None

    def stand_for(self, use: BaseAcquisition[Any]) -> None:
        """Name the acquisition that the call has made."""
        self._use = weakref.ref(use)

    @property
    def lasts(self) -> bool:
        """Whether the call is still pending, or its acquisition waits or holds."""
        if self._call and self._call():
            return True
        use = self._use() if self._use else None
        return use is not None and use.active


def begin(call: Callable[[], object] | None = None) -> Tenure:
    """Add a tenure to the present context, and drop the tenures that have ended.

    `call` is work that another task may run later; the tenure lasts while that object exists.
    """
    tenure = Tenure(call)
    _tenures.set((tenure, *[each for each in _tenures.get() if each.lasts]))
    return tenure


def inherited() -> tuple[Tenure, ...]:
    """Return the tenures of the present context, the latest first."""
    return _tenures.get()
