"""Opens the output of `export`, so that a failed or empty export destroys no earlier file."""

import errno
import filecmp
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO, Literal, NamedTuple

from pykvctl.commands.snapshot import is_stdout, is_stream
from pykvctl.errors import CommandError
from pykvctl.session import Session
from pykvctl.terminal.export_stream import ExportStream
from pykvctl.terminal.interrupts import ending_by_hangup, ending_by_signal, interruptible
from pykvd.common.files import durable, owners
from pykvd.common.files.oserrors import reason
from pykvd.common.platforms import copy_mode

#: Matches the paths of open descriptors. Such a path may lead to a log that the shell has opened
#: with `>>`, which must be appended to and not replaced.
_DESCRIPTOR = re.compile(r"/dev/stderr|(/dev|/proc/self)/fd/[0-9]+")
#: The possible contents of an export file that has no keys, without the final line break.
_EMPTY_EXPORTS = (b"", b"{}")
_EMPTY_EXPORT_BYTES = len(b"{}\r\n")


class Output(NamedTuple):
    """The open file or stream that `export` writes to."""

    write: Callable[[Iterable[bytes]], None]
    is_terminal: bool = False
    #: The file that the export replaces when it is complete; None for a stream.
    replaces: Path | None = None


@contextmanager
def export_output(session: Session, name: str) -> Iterator[Output]:
    """Open the file or stream that `export` writes to.

    If the block fails, a file stays as it was, and a stream ends with a line that no parser
    accepts.
    """
    with ending_by_hangup():
        if name == "-":
            with ending_by_signal(), _to_stream(session.streams.stdout) as output:
                yield output
        else:
            with interruptible(), naming_file(name), _to_name(session, name) as output:
                yield output


@contextmanager
def _to_name(session: Session, name: str) -> Iterator[Output]:
    # Use the open standard output: opening it again would truncate a file that it is redirected to.
    if is_stdout(session, name):
        with _to_stream(session.streams.stdout) as output:
            yield output
    elif is_stream(session, name) or _DESCRIPTOR.fullmatch(name):
        mode: Literal["ab", "wb"] = "ab" if os.path.isfile(name) else "wb"
        with open(name, mode) as file, _to_stream(file) as output:
            yield output
    elif not os.path.basename(name):
        # Refuse a file name that ends with a slash, which is probably the prefix in the wrong
        # place. `realpath` would drop the slash, and a file of that name would be written.
        raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
    else:
        path = Path(os.path.realpath(name))
        with durable.atomic_write(path, 0o600) as new:
            owners.keep_owner(new.fileno(), Path(name))
            yield Output(new.writelines, replaces=path)
            # Copying the mode fails if there is no old file, or if the file system has no modes.
            with suppress(OSError):
                copy_mode(path, new.fileno())


@contextmanager
def _to_stream(file: BinaryIO) -> Iterator[Output]:
    stream = ExportStream(file)
    try:
        yield Output(stream.write, is_terminal=file.isatty())
    except BaseException:
        stream.mark_failed()
        raise


@contextmanager
def naming_file(name: str) -> Iterator[None]:
    """Turn an OSError into a CommandError with the name that the user has typed."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CommandError(f"{name}: {reason(error)}") from None


def protect_from_empty_export(session: Session, path: Path) -> None:
    """Keep a file with keys under another name, before an empty export replaces it.

    The prefix may be mistyped, or its keys deleted by the accident that the file was made for.
    """
    if _has_keys(path):
        session.warn(f"the previous content of {path.name} is kept in {_keep(path)}")


def _has_keys(path: Path) -> bool:
    if not path.is_file():
        return False
    if path.stat().st_size > _EMPTY_EXPORT_BYTES:
        return True
    return path.read_bytes().strip() not in _EMPTY_EXPORTS


def _keep(path: Path) -> Path:
    """Save an old export as NAME.before-empty, plus a number if that exists; return the path.

    A file that was kept earlier is never replaced.
    """
    first = kept = path.with_name(f"{path.name}.before-empty")
    numbers = count(2)
    while os.path.lexists(kept):
        if kept.is_file() and filecmp.cmp(path, kept, shallow=False):
            return kept
        kept = first.with_name(f"{first.name}.{next(numbers)}")
    try:
        os.link(path, kept)
    # A concurrent export has just saved its old file under the name chosen here, so look for the
    # next free name.
    except FileExistsError:
        return _keep(path)
    # The file system has no hard links, so move the old file to the backup name instead.
    except OSError:
        durable.rename(path, kept)
    durable.sync(path.parent)
    return kept
