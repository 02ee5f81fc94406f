"""Writes log lines in a thread, so that a full pipe or a stalled disk does not stop the process.

Lines wait in memory meanwhile. Beyond a limit they are dropped, counted, and reported in the log.
"""

from __future__ import annotations

import logging
import os
import select
import threading
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common import clocks
from pykvd.common.logs import ROOT, Event
from pykvd.common.platforms import after_fork

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.common.logs.file import LogFile

#: The most bytes of ordinary log lines that may wait. Beyond that the oldest are dropped, because
#: the last ones say why a process ends.
ORDINARY_BYTES = 1 << 20
#: The most bytes of audit log lines that may wait to be written. Lines that record a change
#: requested through this member are kept even beyond this limit.
AUDIT_BYTES = 32 << 20
#: Code that logs waits for its line to be written, so that a crash does not lose the line. Such
#: waits are limited to this many seconds in each second.
WAIT_S = 0.05
#: Closing a log gives up after CLOSE_IDLE_S without progress, or after CLOSE_S in total.
CLOSE_IDLE_S = 2.0
CLOSE_S = 20.0
DROPPED = "log lines were dropped: the output did not take them"

_AUDIT = f"{ROOT}.audit"
_open: list[BackgroundHandler] = []
after_fork(_open.clear)


def dropped_lines() -> int:
    """Lines that the outputs of this process have dropped."""
    return sum(each.dropped for each in _open)


def delay() -> float:
    """Return the age in seconds of the oldest line that any log output has yet to write."""
    return max((each.delay for each in _open), default=0.0)


def behind() -> list[BackgroundHandler]:
    """The outputs that have not written all their lines."""
    return [each for each in _open if each.delay]


class LogStream:
    """Writes to a standard stream's descriptor, bypassing Python's buffer.

    A stalled write would hold that buffer's lock, which Python needs at the exit.
    """

    #: The most bytes in one write: a pipe may interleave a longer one with writes of other
    #: processes.
    chunk_bytes = select.PIPE_BUF

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, data: bytes) -> None:
        """Block until all is written. Raises OSError."""
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            # Any process that shares the stream can make it non-blocking; then wait until it is
            # writable.
            except BlockingIOError:
                select.select([], [self._descriptor], [])

    def close(self) -> None:
        """Do nothing: a standard stream stays open."""


class _Line(NamedTuple):
    number: int
    since: float
    data: bytes
    is_audit: bool


class _Queue:
    def __init__(self) -> None:
        self.lines: deque[_Line] = deque()
        self.size = 0

    def push(self, line: _Line) -> None:
        self.lines.append(line)
        self.size += len(line.data)

    def pop(self) -> _Line:
        line = self.lines.popleft()
        self.size -= len(line.data)
        return line


class BackgroundHandler(logging.Handler):
    """A logging handler that queues lines, and writes them to one output in a thread.

    `_changed` guards the state, and is never held during I/O.
    """

    def __init__(self, output: LogStream | LogFile) -> None:
        super().__init__()
        self._output = output
        self._changed = threading.Condition()
        self._ordinary = _Queue()
        self._audit = _Queue()
        #: The sequence numbers of the last line that was queued, and of the last that was written
        #: or dropped.
        self._queued = self._written = 0
        #: When the oldest line that is not written was queued.
        self._since: float | None = None
        self._callbacks: deque[tuple[int, Callable[[], object]]] = deque()
        self.dropped = self._dropped_audit = 0
        self._reported = 0, 0
        self._second = 0
        self._waited = 0.0
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="pykvd-log", daemon=True)
        self._thread.start()
        _open.append(self)

    @property
    def delay(self) -> float:
        """Seconds for which the oldest unwritten line has waited; 0 only if there is none."""
        since = self._since
        return 0.0 if since is None else max(clocks.monotonic() - since, 1e-9)

    def emit(self, record: logging.LogRecord) -> None:
        """Queue the line, and wait a moment for it unless the output is behind."""
        try:
            data = self._encode(record)
        # A logging handler must never raise into its caller.
        except Exception:  # noqa: BLE001
            self.handleError(record)
            return
        is_audit = record.name == _AUDIT
        is_change = is_audit and record.levelno == logging.INFO
        with self._changed:
            if is_audit and self._audit.size > AUDIT_BYTES and not (is_change and _peer(record)):
                self._drop(is_audit=True)
                return
            was_idle = self._since is None
            self._queue(data, is_audit=is_audit)
            # Do not block this thread for an audit line that records a change. Instead the response
            # to the client is delayed until the line is written (see `when_written`).
            if not is_change:
                self._wake()
                self._wait_briefly()
            elif was_idle:
                self._wake_soon()
            elif self._audit.size > ORDINARY_BYTES:
                self._wake()

    def when_written(self, callback: Callable[[], object]) -> None:
        """Call `callback`, in any thread, once all lines so far are written or dropped."""
        with self._changed:
            self._callbacks.append((self._queued, callback))
            self._call_back()

    def reopen(self) -> None:
        """Create the log file again if it was renamed."""
        with self._changed:
            self._queue(b"", is_audit=False)
            self._wake()

    def close(self) -> None:
        """Write the remaining lines, but give up if the output stops accepting them."""
        if self in _open:
            _open.remove(self)
            with self._changed:
                self._closing = True
                self._changed.notify_all()
            until = clocks.monotonic() + CLOSE_S
            before = -1
            while self._written != before and clocks.monotonic() < until:
                before = self._written
                self._thread.join(CLOSE_IDLE_S)
        super().close()

    def _encode(self, record: logging.LogRecord) -> bytes:
        return f"{self.format(record)}\n".encode()

    def _queue(self, data: bytes, *, is_audit: bool) -> None:
        while self._ordinary.size > ORDINARY_BYTES:
            self._ordinary.pop()
            self._drop(is_audit=False)
        self._queued += 1
        line = _Line(self._queued, clocks.monotonic(), data, is_audit)
        (self._audit if is_audit else self._ordinary).push(line)
        if self._since is None:
            self._since = line.since

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def _wake_soon(self) -> None:
        """Wake the writer after this loop iteration, so that a batch's lines share one write.

        Each write takes the interpreter away from the event loop.
        """
        # asyncio is imported late, because only a running member writes audit lines.
        import asyncio  # noqa: PLC0415

        try:
            asyncio.get_running_loop().call_soon(self._wake)
        except RuntimeError:
            self._wake()

    def _drop(self, *, is_audit: bool) -> None:
        self.dropped += 1
        if is_audit:
            self._dropped_audit += 1

    def _wait_briefly(self) -> None:
        now = clocks.monotonic()
        if int(now) != self._second:
            self._second = int(now)
            self._waited = 0.0
        if (seconds := WAIT_S - max(self._waited, self.delay)) > 0:
            self._changed.wait_for(lambda: self._since is None, seconds)
            self._waited += clocks.monotonic() - now

    def _call_back(self) -> None:
        while self._callbacks and self._callbacks[0][0] <= self._written:
            # A callback raises RuntimeError if its event loop is already closed.
            with suppress(RuntimeError):
                self._callbacks.popleft()[1]()

    def _run(self) -> None:
        while lines := self._take():
            try:
                self._report_drops()
                self._output.write(b"".join(each.data for each in lines))
            # The output's reader is gone or the disk is full, so count these lines as dropped.
            except OSError:
                with self._changed:
                    for each in lines:
                        self._drop(is_audit=each.is_audit)
            self._done(lines[-1].number)
        with suppress(OSError):
            self._output.close()

    def _next(self) -> _Queue | None:
        ordinary = self._ordinary
        audit = self._audit
        if ordinary.lines and audit.lines:
            return ordinary if ordinary.lines[0].number < audit.lines[0].number else audit
        return ordinary if ordinary.lines else audit if audit.lines else None

    def _take(self) -> list[_Line]:
        """Wait for queued lines and take those for one write; return none once closed and empty."""
        lines: list[_Line] = []
        bytes_left = self._output.chunk_bytes
        with self._changed:
            self._changed.wait_for(lambda: self._next() or self._closing)
            while (queue := self._next()) and (not lines or len(queue.lines[0].data) <= bytes_left):
                lines.append(queue.pop())
                bytes_left -= len(lines[-1].data)
        return lines

    def _done(self, number: int) -> None:
        with self._changed:
            queue = self._next()
            self._written = number
            self._since = queue.lines[0].since if queue else None
            self._call_back()
            self._changed.notify_all()

    def _report_drops(self) -> None:
        counts = self.dropped, self._dropped_audit
        if counts != self._reported:
            lines = counts[0] - self._reported[0]
            audit = counts[1] - self._reported[1]
            event = Event(DROPPED, {"lines": lines, "audit_lines": audit})
            record = logging.LogRecord(ROOT, logging.WARNING, __file__, 0, event, None, None)
            self._output.write(self._encode(record))
            self._reported = counts


def _peer(record: logging.LogRecord) -> object:
    return isinstance(record.msg, Event) and record.msg.fields.get("peer")
