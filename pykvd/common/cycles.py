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
    """Do nothing; replaces the callback of a finished object to break a reference cycle."""


async def outcome(future: asyncio.Future[T]) -> T:
    """Await a future, but raise a copy of its error, so that no reference cycle forms."""
    try:
        return await future
    except Exception as error:  # noqa: BLE001
        raise _copy(error.with_traceback(None)) from None


def _copy(error: Exception) -> Exception:
    # Create the copy with `__new__`, because the error's `__init__` may take other arguments.
    copy = type(error).__new__(type(error), *error.args)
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
