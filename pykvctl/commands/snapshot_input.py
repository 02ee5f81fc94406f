"""The file argument of commands that read a snapshot: plain or packed, a pipe, or `-`."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import flag
from pykvctl.session import Session
from pykvctl.terminal.interrupts import interruptible
from pykvd.common.files.directories import path_meant
from pykvd.common.files.oserrors import opening
from pykvd.common.flags.values import UINT, Sized
from pykvd.common.formats import UNPACKED_BYTES

unpack_limit = flag(
    "--max-unpacked-bytes",
    type=Sized(UINT),
    default=UNPACKED_BYTES,
    help="Maximum bytes to read from a compressed file, an archive or a pipe",
)


@contextmanager
def snapshot_input(
    session: Session, argument: str, limit: int, *, near: Path | None = None
) -> Iterator[Path]:
    """Yield the snapshot as an unpacked file that no server is using; errors end the command.

    A temporary copy is made on the disk of `near`, or else in the system's temporary directory.
    """
    # Import late, because the server's modules take a while to load.
    from pykvd.offline.snapshot_file import RestoreError  # noqa: PLC0415
    from pykvd.offline.source import plain_snapshot  # noqa: PLC0415

    argument = path_meant(argument)
    try:
        with interruptible(), ExitStack() as stack:
            source = _stream(session, argument, stack) or Path(argument)
            with plain_snapshot(source, display_name(argument), limit, near=near) as file:
                yield file
    except RestoreError as error:
        raise CommandError(str(error)) from None


def display_name(argument: str) -> str:
    """Return the name of a snapshot argument for messages; `-` is "standard input"."""
    return "standard input" if argument == "-" else argument


def _stream(session: Session, argument: str, stack: ExitStack) -> IO[bytes] | None:
    """Open an argument that names standard input or a descriptor; None for an ordinary file."""
    if argument == "-":
        if session.streams.stdin.isatty():
            raise BadArgumentsError("standard input is a terminal, not a snapshot")
        return session.streams.stdin
    try:
        if argument.startswith(("/dev/stdin", "/dev/fd/", "/proc/self/fd/")):
            return stack.enter_context(Path(argument).open("rb"))
    except OSError as error:
        raise CommandError(opening(error)) from None
    return None
