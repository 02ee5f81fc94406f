"""What a `with` block of a lock or an election does if it cannot begin, or has lost it."""

from __future__ import annotations

import warnings
from typing import TYPE_CHECKING, Literal

from pykvd.client import errors
from pykvd.client.inputs import arguments

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.line import Line
    from pykvd.common.clocks import Duration

OnLost = Literal["warn", "raise", "ignore"]


class Block:
    """The options of such blocks; `what` names the lock or the election in messages."""

    def __init__(self, what: str, timeout: Duration | None, on_lost: OnLost) -> None:
        self._what = what
        self.timeout = None if timeout is None else arguments.seconds("timeout", timeout)
        self._on_lost = arguments.choice("on_lost", on_lost, ("warn", "raise", "ignore"))

    def timed_out(self, line: Line) -> Plan[TimeoutError]:
        """The error for a block that could not begin."""
        within = "" if self.timeout is None else f" within {self.timeout:g} s"
        return TimeoutError(f"{self._what} was not free{within}: {(yield from line.blocker())}")

    def lost(self, *, failed: bool) -> None:
        """Report the loss; the exception of a block that has `failed` is not replaced."""
        text = f"{self._what} was lost before the end of the block; another client may have had it"
        if self._on_lost == "raise" and not failed:
            raise errors.LeaseLost(text)
        if self._on_lost != "ignore":
            warnings.warn(text, errors.LeaseLostWarning, stacklevel=3)
