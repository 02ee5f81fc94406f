"""The file argument of commands that read a snapshot: plain or packed, a pipe, or `-`."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from pykvctl.errors import BadArgumentsError, CommandError
from pykvctl.options.command import flag
from pykvctl.session import Session
from pykvctl.terminal.interrupts import interruptible
from pykvd.common.files.oserrors import opening
from pykvd.common.flags.values import UINT, Sized

#: Twice the largest database that etcd recommends.
UNPACKED_BYTES = 16 << 30

unpack_limit = flag(
    "--max-unpacked-bytes",
    type=Sized(UINT),
    default=UNPACKED_BYTES,
    help="Most bytes to take from a compressed file, an archive or a pipe",
)


@contextmanager
def snapshot_input(
    session: Session, argument: str, limit: int, *, near: Path | None = None
) -> Iterator[Path]:
    """A plain file with the snapshot, which no server is using; errors end the command.

    A temporary copy is made on the disk of `near`, or else in the system's temporary directory.
    """
    # The server's parts take a while to import.
    from pykvd.offline.directory import OfflineError, unused  # noqa: PLC0415
    from pykvd.offline.snapshot_file import RestoreError  # noqa: PLC0415
    from pykvd.offline.unpacking import missing_end, unpacked  # noqa: PLC0415

    name = display_name(argument)
    directories = (near.absolute(), *near.absolute().parents) if near else ()
    scratch = next((each for each in directories if each.is_dir()), None) or Path(
        tempfile.gettempdir()
    )
    try:
        with interruptible(), ExitStack() as stack:
            source = _stream(session, argument, stack) or stack.enter_context(
                unused(Path(argument))
            )
            file = stack.enter_context(unpacked(source, name, scratch, limit))
            try:
                yield file
            except RestoreError as error:
                text = str(error) if file == source else str(error).replace(str(file), name)
                if "cut short" not in text and (missing := missing_end(file)):
                    text += f"\n{name} is cut short: {missing}"
                raise CommandError(text) from None
    except (RestoreError, OfflineError) as error:
        raise CommandError(str(error)) from None


def display_name(argument: str) -> str:
    """What messages call the file."""
    return "standard input" if argument == "-" else argument


def _stream(session: Session, argument: str, stack: ExitStack) -> IO[bytes] | None:
    """Open what can only be read once, or only by this process; None for an ordinary file."""
    if argument == "-":
        if session.streams.stdin.isatty():
            raise BadArgumentsError("standard input is a terminal, not a snapshot")
        return session.streams.stdin
    path = Path(argument)
    try:
        if path.is_fifo() or argument.startswith(("/dev/stdin", "/dev/fd/", "/proc/self/fd/")):
            return stack.enter_context(path.open("rb"))
    except OSError as error:
        raise CommandError(opening(error)) from None
    return None
