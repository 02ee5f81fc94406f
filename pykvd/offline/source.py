"""Gives a tool its snapshot as a plain file, whether it came compressed or as a stream."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from pykvd.offline.directory import OfflineError, unused
from pykvd.offline.snapshot_file import RestoreError
from pykvd.offline.unpacking import missing_end, unpacked


@contextmanager
def plain_snapshot(
    source: Path | IO[bytes], name: str, limit: int, *, near: Path | None = None
) -> Iterator[Path]:
    """Yield the path of the snapshot in `source`, unpacked if it is compressed or in a tar or zip.

    A data file that a running server uses is refused. Errors, also those of the block, call the
    file `name`. If unpacking needs a temporary copy, that has up to `limit` bytes, and is on the
    disk of `near` or else in the system's temporary directory. Raises RestoreError, OSError.
    """
    directories = (near.absolute(), *near.absolute().parents) if near else ()
    scratch = next((each for each in directories if each.is_dir()), Path(tempfile.gettempdir()))
    with ExitStack() as stack:
        if isinstance(source, Path) and source.is_fifo():
            source = stack.enter_context(source.open("rb"))
        elif isinstance(source, Path):
            try:
                source = stack.enter_context(unused(source))
            except OfflineError as error:
                raise RestoreError(str(error)) from None
        file = stack.enter_context(unpacked(source, name, scratch, limit))
        try:
            yield file
        except RestoreError as error:
            text = str(error) if file == source else str(error).replace(str(file), name)
            if "cut short" not in text and (missing := missing_end(file)):
                text += f"\n{name} is cut short: {missing}"
            error.args = (text,)
            raise
