"""The callbacks by which a restore tells what it does."""

from collections.abc import Callable
from typing import Protocol


class RestoreReport(Protocol):
    """Called with progress messages."""

    def __call__(self, message: str, **fields: object) -> object:
        """Report one message."""


Progress = Callable[[int, int], object]
"""Called with the bytes done and the total bytes."""
