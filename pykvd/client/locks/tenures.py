"""Passes a holder's acquisitions on to the tasks that it starts, through `contextvars`.

An *acquisition* is one attempt to get a lock or the like, and the time for which it is then held. A
*tenure* stands for one acquisition in a context. It refers to the acquisition weakly, because a
context can outlive the client.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

_tenures: ContextVar[tuple[Tenure, ...]] = ContextVar("pykvd_tenures", default=())
#: The length of `_tenures` at which `begin` next checks every tenure for having ended.
_full_check_at: ContextVar[int] = ContextVar("pykvd_tenures_checked", default=0)
#: `begin` usually checks only this many of the latest tenures, and drops those that have ended. It
#: checks all of them only when their number has doubled; otherwise each acquisition would take time
#: in proportion to the locks held. Keeping an ended tenure for longer is safe: at worst a lock's
#: `held()` raises RuntimeError because it cannot tell for which acquisition the caller works.
_CHECKED: Final = 16


class Use(Protocol):
    """What a tenure needs to know of its acquisition."""

    @property
    def active(self) -> bool:
        """Whether the acquisition is waiting for its lock, or is holding it."""


class Tenure:
    """Stands for an acquisition, or at first for the pending call that may make one."""

    def __init__(self, call: Callable[[], object] | None) -> None:
        self._call = weakref.ref(call) if call else None
        self._use: weakref.ref[Use] | None = None

    def stand_for(self, use: Use) -> None:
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
    earlier = _tenures.get()
    checks_all = len(earlier) >= _full_check_at.get()
    checked = len(earlier) if checks_all else _CHECKED
    kept = (tenure, *[each for each in earlier[:checked] if each.lasts], *earlier[checked:])
    _tenures.set(kept)
    if checks_all:
        _full_check_at.set(2 * len(kept))
    return tenure


def inherited() -> tuple[Tenure, ...]:
    """Return the tenures of the present context, the latest first."""
    return _tenures.get()
