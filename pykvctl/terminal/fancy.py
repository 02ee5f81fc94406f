"""Colours, progress bars and live output, used only on a terminal.

In pipes and with TERM=dumb or none everything is plain lines that stay the same from release to
release. With NO_COLOR, `rich` leaves out the colours and keeps the layout. It takes 50 ms to
import, hence only here and only on a terminal.
"""

import io
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, BinaryIO

from pykvctl.session import Session
from pykvctl.terminal.interrupts import interruptible
from pykvctl.terminal.streams import encode
from pykvd.common.terminals import is_fancy

if TYPE_CHECKING:
    from rich.console import Console


@contextmanager
def console_on(stream: BinaryIO) -> Iterator["Console"]:
    """A rich console that writes to a stream."""
    from rich.console import Console  # noqa: PLC0415

    text = io.TextIOWrapper(stream, "utf-8", "surrogateescape", write_through=True)
    console = Console(file=text, highlight=False)
    try:
        yield console
    except KeyboardInterrupt:
        # Show the cursor again: a progress bar that is interrupted while it starts has hidden the
        # cursor, and is never stopped.
        console.show_cursor()
        raise
    finally:
        text.flush()
        # Detach the text wrapper, which would otherwise close the underlying stream.
        text.detach()


@contextmanager
def progress_of_bytes(session: Session, text: str) -> Iterator[Callable[[int, int], None]]:
    """A progress bar on standard error, if that is a terminal; it is removed in the end.

    Yields a function to be called with bytes so far and in all (0 or less: not known). Between its
    first call and the one for the last byte, nothing else may be written to the terminal.
    """
    stderr = session.streams.stderr
    if not is_fancy(stderr, session.environ):
        yield lambda _done, _total: None
        return
    from rich.progress import (  # noqa: PLC0415
        BarColumn,
        DownloadColumn,
        Progress,
        TextColumn,
        TimeRemainingColumn,
        TransferSpeedColumn,
    )

    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
    )
    with interruptible(), console_on(stderr) as console:
        progress = Progress(*columns, console=console, transient=True)
        task = progress.add_task(text, total=None)

        def update(done: int, total: int) -> None:
            progress.start()
            progress.update(task, completed=done, total=total if total > 0 else None)
            if done == total:
                progress.stop()

        try:
            yield update
        finally:
            progress.stop()


@contextmanager
def progress_of_keys(
    session: Session, text: str, *, unit: str = "keys"
) -> Iterator[Callable[[int, int], None]]:
    """A progress bar for keys, or for another `unit`."""
    stderr = session.streams.stderr
    if not is_fancy(stderr, session.environ):
        yield lambda _done, _total: None
        return
    from rich.progress import BarColumn, MofNCompleteColumn, Progress  # noqa: PLC0415

    with (
        interruptible(),
        console_on(stderr) as console,
        Progress(
            text, BarColumn(), MofNCompleteColumn(), unit, console=console, transient=True
        ) as progress,
    ):
        task = progress.add_task(text, total=None)
        yield lambda done, total: progress.update(task, completed=done, total=total or None)


@contextmanager
def status_line(stream: BinaryIO) -> Iterator[Callable[[str], None]]:
    """A line that is removed in the end. Yields a function that draws a text there."""
    from rich.progress import Progress, TextColumn  # noqa: PLC0415
    from rich.table import Column  # noqa: PLC0415

    column = TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=False))
    with suppress(OSError), console_on(stream) as console:
        # Drawing erases the cursor's row, where another program may have left an unfinished line.
        # So first print as many blanks as the terminal is wide: after such a line they wrap to a
        # fresh row, and on an empty row they just fill it.
        console.out(" " * console.width, end="")
        with Progress(
            column,
            console=console,
            transient=True,
            auto_refresh=False,
            redirect_stdout=False,
            redirect_stderr=False,
        ) as progress:
            # A signal may end the command at any time, and would leave the cursor hidden.
            console.show_cursor()
            task = progress.add_task("", visible=False)
            yield lambda text: progress.update(task, description=text, visible=True, refresh=True)


def present(
    session: Session,
    *,
    lines: Callable[[], Iterable[str]],
    value: Callable[[], object],
    draw: Callable[["Console"], None],
    buffered: bool = False,
) -> None:
    """Print a result: with `draw` on a terminal, else as plain `lines` or a JSON `value`.

    `buffered` lines share their writes, so a failure or a signal may lose the last of them.
    """
    printer = session.printer
    stdout = session.streams.stdout
    if printer.name == "simple" and is_fancy(stdout, session.environ):
        with console_on(stdout) as console:
            draw(console)
    elif printer.name == "simple" and buffered:
        session.streams.write_pieces(encode(f"{line}\n") for line in lines())
    elif printer.name == "simple":
        printer.report(lines(), None)
    else:
        printer.report((), value())
