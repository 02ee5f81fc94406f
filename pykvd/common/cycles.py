"""Keeps errors and callbacks out of reference cycles, which would wait for the rare collections.

A future or a task holds its error, the error its traceback, and that the frames with their
variables: the request, and often the future itself.

A call, connection or job that has ended must leave no cycle: drop its callbacks, and keep its
errors apart from their frames.
"""

import asyncio
from typing import Any, TypeVar

T = TypeVar("T")


def no_callback() -> None:
    """Replaces a callback that refers back to the owner of something that has ended."""


async def outcome(future: asyncio.Future[T]) -> T:
    """As `await future`, but raises a copy of its error, which the future does not hold."""
    try:
        return await future
    except Exception as error:  # noqa: BLE001 - raised again
        raise _copy(error.with_traceback(None)) from None


def _copy(error: Exception) -> Exception:
    copy = type(error).__new__(type(error), *error.args)  # `__init__` may take other arguments
    vars(copy).update(vars(error))
    return copy


def drop_traceback(error: BaseException | None) -> None:
    """Free the frames of an error that has been handled, and those of its causes."""
    while error is not None:
        error = error.with_traceback(None).__context__


def drop_cancellation(task: asyncio.Task[Any]) -> None:
    """A done callback that frees the frames of a cancelled task."""
    if task.cancelled():
        try:
            task.result()
        except asyncio.CancelledError as error:
            drop_traceback(error)
