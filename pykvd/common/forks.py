"""Keeps a server's lock, ports and connections from forks of its process.

A child that outlives the server would otherwise hold them, and no new server could start.
"""

import os
from typing import Any

from pykvd.common.platforms import after_fork
from pykvd.common.weak import WeakValues

_holders: WeakValues[int, Any] = WeakValues()


def close_in_forks(holder: object) -> None:
    """Arrange that a forked child closes its copies of this object's descriptors.

    `holder` is a loop's listener or transport, or an object whose `fileno` is -1 once closed.
    """
    _holders[id(holder)] = holder


def _files(holder: Any) -> list[Any]:
    if hasattr(holder, "get_extra_info"):
        return [] if holder.is_closing() else [holder.get_extra_info("socket")]
    return list(getattr(holder, "sockets", [holder]))


def _close_inherited() -> None:
    holders = _holders.values()
    numbers = {file.fileno() for holder in holders for file in _files(holder) if file} - {-1}
    _holders.clear()
    if numbers:
        # Point the descriptors at /dev/null instead of closing them: their owners may still close
        # them, so the numbers must stay taken.
        with open(os.devnull, "rb", buffering=0) as null:
            for number in numbers:
                os.dup2(null.fileno(), number, inheritable=False)


after_fork(_close_inherited)
