"""A line on the terminal that says what a slow command does, and for how long it has done so.

Unlike the bars of `fancy` it appears late, so a quick command does not import `rich`.
"""

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Self, TypeVar

from pykvctl.session import Session
from pykvd.common.gotext.quoting import visible
from pykvd.common.terminals import is_fancy

T = TypeVar("T")

#: Seconds before the progress line appears. Together with the program's start-up time this stays
#: within two seconds.
QUIET_S = 1.5
REFRESH_S = 0.2


class ProgressLine:
    """A context manager that shows a progress line on standard error, and then erases it.

    The caller may count keys in `done` and `total` (0: not known). It calls `hide` before its
    output reaches the terminal; lines of errors need no care.
    """

    def __init__(self, session: Session, text: str) -> None:
        self._text = text
        self.done = self.total = 0
        self._session = session
        self._began = self._quiet_since = time.monotonic()
        self._is_hidden = False
        self._lock = session.streams.lock
        #: Draws the line; None while the line is not on the terminal.
        self._draw: Callable[[str], None] | None = None
        self._ended = threading.Event()

    def __enter__(self) -> Self:
        if is_fancy(self._session.streams.stderr, self._session.environ):
            self._start_refreshing()
        return self

    def __exit__(self, *_: object) -> None:
        self.hide()
        self._ended.set()

    def begin(self, text: str, total: int = 0) -> None:
        """Switch the progress line to the command's next step, and reset its count."""
        with self._lock:
            self._text = text
            self.done = 0
            self.total = total
            self._is_hidden = False

    def reach(self, done: int) -> None:
        """Set the number of keys done so far; for use as a progress callback."""
        self.done = done

    def hide(self) -> None:
        """Erase the progress line, and keep it hidden until the command's next phase begins."""
        with self._lock:
            self._is_hidden = True
            self._session.streams.progress.close()

    def between(self, items: Iterable[T]) -> Iterator[T]:
        """Yield items for the caller to print, hiding the progress line while it prints them.

        The progress line returns only in long pauses between items.
        """
        for item in items:
            self.hide()
            yield item
            self._quiet_since = time.monotonic()
            self._is_hidden = False

    def beside_output(self, items: Iterator[T]) -> Iterator[T]:
        """Pass on items for standard output, keeping the progress line out of their way."""
        if not self._session.streams.stdout.isatty():
            return items
        # JSON output is a single line, which leaves no place for a progress line in between.
        if self._session.printer.name == "json":
            self.hide()
            return items
        return self.between(items)

    def refresh(self) -> None:
        """Draw the progress line, unless it is hidden, too early, or the terminal is in use."""
        # If the terminal is gone, the command goes on without its progress line.
        with self._lock, suppress(OSError):
            if self._is_due():
                self._draw = self._draw or self._show()
                self._draw(f"{visible(self._text)}: {self._figures()}")

    def _show(self) -> Callable[[str], None]:
        # Import late, because a command that ends quickly never gets here.
        from pykvctl.terminal.fancy import status_line  # noqa: PLC0415

        streams = self._session.streams
        streams.progress.close()
        streams.progress.callback(setattr, self, "_draw", None)
        return streams.progress.enter_context(status_line(streams.stderr))

    def _figures(self) -> str:
        seconds = f"{int(time.monotonic() - self._began)} s"
        if self.total:
            return f"{self.done} of {self.total} keys, {seconds}"
        return f"{self.done} keys, {seconds}" if self.done else seconds

    def _start_refreshing(self) -> None:
        def run() -> None:
            while not self._ended.wait(REFRESH_S):
                self.refresh()

        # If no thread can be started, the command runs without a progress line.
        with suppress(RuntimeError):
            threading.Thread(target=run, daemon=True).start()

    def _is_due(self) -> bool:
        if self._is_hidden or time.monotonic() - self._quiet_since < QUIET_S:
            return False
        # Import late, because a command that ends quickly never gets here.
        from pykvctl.terminal.platforms import is_taken  # noqa: PLC0415

        with suppress(OSError):
            return not is_taken(self._session.streams.stderr.fileno())
        return True
