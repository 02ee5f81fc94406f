"""What a process does when the system refuses it memory, as under `ulimit -d` or `ulimit -v`.

A request that meets the shortage fails alone. The member stops if its own work meets it, because
that may be half done, or if the memory stays used up (`MemoryWatch`).

A catch-all logs with `explain`, and a task that nobody awaits goes through `vital`.
"""

import asyncio
import errno
import logging
import mmap
import sys
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_tb
from typing import Any

from google.protobuf.message import Error as ProtobufError

from pykvd.common.clocks import monotonic
from pykvd.common.cycles import drop_cancellation, drop_traceback
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.common.logs import Logger, get_logger

#: The error texts that a client gets for a memory shortage (TEXT) and for a bug (INTERNAL_TEXT).
#: ENDED is the reason that a member reports when it stops for lack of memory.
TEXT = Failure.OUT_OF_MEMORY.text
INTERNAL_TEXT = "internal error"
ENDED = "out of memory: the system refuses this process more"
#: A member that cannot allocate this many more bytes is out of memory.
LEAST_BYTES = 4 << 20
#: The test for free memory allocates blocks of this size, so that fragmented memory counts as free
#: too.
PIECE_BYTES = 128 << 10
#: The size of a thread's stack. If not even that can be mapped, an error without a stated cause
#: counts as out of memory.
STACK_BYTES = 16 << 20
#: Seconds between two "out of memory" log lines.
SILENCE_S = 60.0

#: Whether an allocation has failed since memory was last available.
_suspect = False
_silent_until = 0.0
_log = get_logger()
#: The modules that do the member's essential work, as opposed to serving one request. If one of
#: their callbacks or tasks runs out of memory, the member fails.
_VITAL = ("pykvd.cluster.", "pykvd.store.", "pykvd.net.transport.", __name__)


def can_map(size: int = STACK_BYTES) -> bool:
    """Whether the system would give the process `size` more bytes."""
    with suppress(OSError, MemoryError):
        mmap.mmap(-1, size, access=mmap.ACCESS_COPY).close()
        return True
    return False


def can_allocate(size: int) -> bool:
    """Whether `size` bytes can be allocated, from the system or the C library's free lists."""
    with suppress(MemoryError):
        return can_map(size) or bool([bytes(PIECE_BYTES) for _ in range(size // PIECE_BYTES)])
    return False


def require_spare() -> None:
    """Raise MemoryError if memory is nearly used up; called while a response grows.

    The request then fails before the member's own work runs out of memory.
    """
    if not can_allocate(2 * LEAST_BYTES):
        raise MemoryError


def is_shortage(error: BaseException | None) -> bool:
    """Whether an error, or its cause, means that memory was refused."""
    if error is None:
        return False
    # Compare the class by name, because LMDB has its own MemoryError.
    if type(error).__name__ == "MemoryError" or getattr(error, "errno", 0) == errno.ENOMEM:
        return True
    # A shortage can also appear as an error of protobuf's parsing and encoding, of starting a
    # thread, or of loading a library.
    if isinstance(error, ProtobufError | RuntimeError | ImportError | SystemError):
        return "alloc failed" in str(error) or not can_map()
    return is_shortage(error.__cause__)


def reason_to_stop(error: BaseException | None) -> Failure:
    """Return the Failure for the calls that still wait when a member stops with `error`."""
    return Failure.OUT_OF_MEMORY if is_shortage(error) else Failure.STOPPED


def is_used_up() -> bool:
    """Whether an allocation has failed, and memory is still short."""
    # The flag is global, because the whole process shares its memory.
    global _suspect  # noqa: PLW0603
    _suspect = _suspect and not can_allocate(LEAST_BYTES)
    return _suspect


def note(error: BaseException | None, what: str) -> bool:
    """Return whether `error` is a memory shortage; if so, record it and log it now and then.

    `what` says what has failed.
    """
    global _suspect, _silent_until  # noqa: PLW0603
    if not (error and is_shortage(error)):
        return False
    _suspect = True
    is_in_raft = any(each.startswith("pykvd.raft.") for each in modules_of(error))
    # Drop the traceback, because its frames keep the request's memory allocated.
    error.__traceback__ = None
    if is_in_raft:  # Raft's state may be half changed, so the member must stop
        context = {"message": ENDED, "exception": error}
        asyncio.get_running_loop().call_exception_handler(context)
    if monotonic() >= _silent_until:
        _silent_until = monotonic() + SILENCE_S
        _log.warn("out of memory", where=what)
    return True


def modules_of(error: BaseException) -> list[str]:
    """Our modules in an error's traceback, from the outermost on."""
    names = (frame.f_globals.get("__name__", "") for frame, _ in walk_tb(error.__traceback__))
    return [each for each in names if each.startswith("pykvd.")]


def explain(log: Logger | logging.Logger, what: str, usual: str = INTERNAL_TEXT) -> str:
    """Log the unexpected error that is being handled; returns the text for the caller."""
    if note(sys.exception(), what):
        return TEXT
    log.exception(what)  # noqa: LOG004
    return usual


def status(log: Logger | logging.Logger, what: str) -> tuple[int, str]:
    """Return the gRPC code and text for the exception that is being handled.

    All gRPC handlers end their errors here; an unexpected one is logged.
    """
    if isinstance(error := sys.exception(), RpcError):
        drop_traceback(error)
        return error.code, error.message
    return Code.UNKNOWN, explain(log, what)


def vital(task: asyncio.Task[None]) -> asyncio.Task[None]:
    """Make the error of a task that nobody awaits reach the loop's handler at once."""
    task.add_done_callback(_raise_error)
    task.add_done_callback(drop_cancellation)
    return task


def _raise_error(task: asyncio.Task[None]) -> None:
    error = None if task.cancelled() else task.exception()
    # Ignore the error "server stopped", which only follows an earlier failure: a failed member
    # refuses calls from its own tasks before it cancels them.
    if error and Failure.of(error) is not Failure.STOPPED:
        raise error


class MemoryWatch:
    """Calls `failed` if an essential task runs out of memory, or if memory stays short too long.

    It handles the errors that reach the loop, until `stop`. `timeout` is how many seconds a
    shortage may last.
    """

    def __init__(self, failed: Callable[[BaseException], None], timeout: float) -> None:
        self._failed: Callable[[BaseException], None] | None = failed
        self._timeout = timeout
        self._loop = asyncio.get_running_loop()
        self._had_memory = self._loop.time()
        self._next_handler = self._loop.get_exception_handler()
        self._loop.set_exception_handler(self._handle)

    def tick(self, now: float) -> None:
        """Report a failure if memory has been used up for longer than the timeout.

        Until then, the end of a request may still free some.
        """
        if not is_used_up():
            self._had_memory = now
        elif self._failed and now > self._had_memory + self._timeout:
            self._failed(MemoryError())

    def _handle(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if self._failed and error and is_shortage(error):
            # Find the outermost pykvd module in the traceback; there is none if the error arose in
            # the code of a program that embeds the server.
            outermost = next(iter(modules_of(error)), "")
            if outermost.startswith(_VITAL) or context["message"] == ENDED:
                self._failed(error)
        if self._next_handler:
            self._next_handler(loop, context)
        else:
            loop.default_exception_handler(context)

    def stop(self) -> None:
        """Restore the loop's earlier exception handler, unless another was set meanwhile."""
        self._failed = None
        if self._loop.get_exception_handler() == self._handle:
            self._loop.set_exception_handler(self._next_handler)
