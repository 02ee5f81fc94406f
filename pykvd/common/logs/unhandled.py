"""Errors that reach an event loop become log lines, instead of tracebacks on stderr."""

import asyncio
from typing import Any

import uvloop

from pykvd.common import memory
from pykvd.common.logs import get_logger
from pykvd.common.plain_loop import PlainLoop
from pykvd.common.seccomp import is_io_uring_fatal

UNHANDLED = "unhandled error in the event loop"

_log = get_logger("loop")


class _Loop(uvloop.Loop):
    """A uvloop event loop that can still shut down when the process is out of memory."""

    async def shutdown_default_executor(self, *timeout: Any) -> None:
        # Shutting the executor down starts a thread, and Python waits for ever for a thread that
        # starts without memory.
        if memory.can_map():
            await super().shutdown_default_executor(*timeout)


def new_event_loop() -> asyncio.AbstractEventLoop:
    """An event loop that logs what its callbacks and forgotten tasks raise."""
    # uvloop's libuv always tries io_uring, so use asyncio's loop where that would kill the process.
    loop = PlainLoop() if is_io_uring_fatal() else _Loop()
    loop.set_exception_handler(_report)
    return loop


def _report(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    # Log only the start of asyncio's message: a callback's arguments, and the rest of the context,
    # may hold a request with a password.
    where = context["message"].partition("(")[0]
    error = context.get("exception")
    if error is None:
        _log.error(UNHANDLED, where=where)
        return
    if memory.note(error, "work in the background"):
        return
    try:
        # Raise the error again, because `_log.exception` logs the exception that is being handled.
        raise error  # noqa: TRY301
    except BaseException:  # noqa: BLE001
        _log.exception(UNHANDLED, where=where)
