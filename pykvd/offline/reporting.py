"""The types of the callbacks through which a restore reports its steps and its progress."""

from collections.abc import Callable
from typing import Protocol


class RestoreReport(Protocol):
    """A callback that gets each step of a restore as a log message with fields."""

    def __call__(self, message: str, **fields: object) -> object:
        """Report one message."""


Progress = Callable[[int, int], object]
"""Called with the bytes done and the total bytes."""
