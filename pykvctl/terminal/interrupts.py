"""Ctrl-C and SIGTERM, for commands that have something to undo. For the main thread only.

Signals often come twice: from the terminal, and from a wrapper that forwards them. The second one
must not interrupt the cleaning up after the first.
"""

import signal
import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import NoReturn, TypeVar

#: A signal that comes just before the main thread blocks on a lock does not wake it, so
#: interruptible waits poll at this interval.
SIGNAL_POLL_S = 0.5

_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_Handler = Callable[[int, FrameType | None], object]
_T = TypeVar("_T")


# The signal that was deferred by an `uninterrupted()` block, or 0. An `interruptible()` block
# inside it raises KeyboardInterrupt for that signal as soon as it is entered.
_early = 0
# The last signal that was handled, and whether `end_after_signals` was called.
_taken = 0
_ending = False


def end_after_signals() -> None:
    """Ignore all signals after the first one.

    This is for processes that end then, since the second signal may come at any time before the
    end.
    """
    global _ending  # noqa: PLW0603
    _ending = True


@contextmanager
def _handled(handler: _Handler) -> Iterator[None]:
    before = _handle(handler)
    try:
        yield
    finally:
        for number, old in zip(_SIGNALS, before, strict=True):
            signal.signal(number, _ignore if _taken and _ending else old)


def _handle(handler: _Handler) -> list[signal.Handlers | _Handler | int | None]:
    """Set the handler of both signals; returns the previous handlers."""
    return [signal.signal(number, handler) for number in _SIGNALS]


def _ignore(_number: int, _frame: FrameType | None) -> None:
    """Ignore a signal; unlike SIG_IGN, a handler is not inherited by child programs."""


def _remember(number: int, _frame: FrameType | None) -> None:
    # The state is global because signal handlers belong to the whole process.
    global _early, _taken  # noqa: PLW0603
    _early = _taken = number


def _interrupt(number: int, _frame: FrameType | None) -> NoReturn:
    global _taken  # noqa: PLW0603
    _taken = number
    _handle(_ignore)
    raise KeyboardInterrupt


@contextmanager
def interruptible() -> Iterator[None]:
    """Raise KeyboardInterrupt at the first signal inside the block; ignore further ones.

    A signal that came in the enclosing `uninterrupted` block raises it at once.
    """
    with _handled(_interrupt), _rearming():
        if take_early():
            raise KeyboardInterrupt
        yield


@contextmanager
def _rearming() -> Iterator[None]:
    """Keep Ctrl-C working after Python has discarded a KeyboardInterrupt.

    The handler `_interrupt` raises that exception once, and then makes the process ignore further
    Ctrl-C and SIGTERM. If the exception is raised inside a finalizer such as `__del__`, Python
    discards it and the command goes on. In that case install `_interrupt` again, or the user could
    no longer stop the command.
    """
    report = sys.unraisablehook

    def rearm(discarded: "sys.UnraisableHookArgs") -> None:
        if discarded.exc_type is KeyboardInterrupt:
            _handle(_interrupt)
        else:
            report(discarded)

    sys.unraisablehook = rearm
    try:
        yield
    finally:
        sys.unraisablehook = report


def run_interruptibly(main: Coroutine[object, object, _T]) -> _T:
    """Like `asyncio.run`, but the first signal cancels `main` and then raises KeyboardInterrupt.

    The signal handler itself must not raise: an exception at an arbitrary line of the event loop
    can leave a task that is never woken. A blocking call cannot be cancelled, so `main` must wrap
    each one in `interruptible`.
    """
    import asyncio  # noqa: PLC0415 - slow to import

    runner = asyncio.Runner()
    loop = runner.get_loop()
    task = loop.create_task(main)
    is_interrupted = False

    def cancel(number: int, _frame: FrameType | None) -> None:
        global _taken  # noqa: PLW0603
        nonlocal is_interrupted
        _taken = number
        _handle(_ignore)
        is_interrupted = True
        if not task.done():
            loop.call_soon_threadsafe(task.cancel)

    with _handled(cancel), runner, suppress(asyncio.CancelledError):
        loop.run_until_complete(task)
    if is_interrupted:
        raise KeyboardInterrupt
    return task.result()


@contextmanager
def ending_by_signal() -> Iterator[None]:
    """Let a signal raise KeyboardInterrupt in the block, and then end the process by it.

    A shell stops its script at Ctrl-C only if the command ends by the signal, not with 130.
    A SIGTERM that is ignored, as after `trap "" TERM`, stays ignored.
    """
    # Leave the signals alone if pykvctl runs inside another program, which owns the process.
    if not _ending:
        yield
        return
    before = {int(number): signal.getsignal(number) for number in _SIGNALS}
    try:
        with interruptible():
            if before[signal.SIGTERM] == signal.SIG_IGN:
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
            yield
    finally:
        if _taken in before:
            from pykvctl.terminal.platforms import raise_signal  # noqa: PLC0415 - seldom needed

            signal.signal(_taken, before[_taken])
            raise_signal(_taken)


@contextmanager
def ending_by_hangup() -> Iterator[None]:
    """Let SIGHUP or SIGQUIT interrupt the block, and then end the process by that signal.

    A signal that is ignored, as under nohup, stays ignored.
    """
    numbers = signals_named("SIGHUP", "SIGQUIT")
    before = {number: signal.getsignal(number) for number in numbers if _ending}

    def interrupt_once(number: int, frame: FrameType | None) -> None:
        if not _taken:
            _interrupt(number, frame)

    try:
        for number, handler in before.items():
            if handler != signal.SIG_IGN:
                signal.signal(number, interrupt_once)
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        if _taken in before:
            signal.raise_signal(_taken)


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Keep SIGINT and SIGTERM from interrupting the block.

    A signal is deferred to a nested `interruptible` block, or dropped if none follows.

    Child programs still get the signals.
    """
    with _handled(_remember):
        try:
            yield
        finally:
            take_early()


def signals_named(*names: str) -> list[int]:
    """Return the numbers of those of the signals that this platform has."""
    return [getattr(signal, name) for name in names if hasattr(signal, name)]


@contextmanager
def recording(numbers: Iterable[int]) -> Iterator[list[int]]:
    """Append these signals to the yielded list as they come, instead of acting on them.

    The caller polls the list: a handler that took a lock could find it held by its own thread. A
    signal that is ignored, as under nohup, stays ignored.
    """
    received: list[int] = []
    before = {
        number: signal.signal(number, lambda number, _: received.append(number))
        for number in numbers
        if signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield received
    finally:
        for number, handler in before.items():
            signal.signal(number, _ignore if _ending else handler)


def take_early() -> int:
    """Return the signal that came in an `uninterrupted` block, or 0, and forget it."""
    global _early
    early, _early = _early, 0
    return early
