"""The file that `save_snapshot` and `pykvctl snapshot save` write."""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from pykvd.common.files import durable, owners
from pykvd.common.pacing import Pacer, is_local
from pykvd.common.platforms import open_descriptor


def is_special(name: str) -> bool:
    """Whether a path is a FIFO or a device, which a rename would replace with a file."""
    try:
        mode = os.stat(name).st_mode
    except OSError:
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))


class SnapshotFile:
    """A private temporary file, which gets its name once it is complete and synced.

    Call `open`, `write`, `publish`, and in any case `close`. All of them raise OSError.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.target = os.path.realpath(name) if os.path.islink(name) else name
        self.part: Path | None = None
        """The temporary file; None for a FIFO or a device, which is written in place."""
        self._file: BinaryIO | None = None
        self._pacer: Pacer | None = None

    def open(self) -> BinaryIO:
        """Create the temporary file, or open the FIFO or device."""
        owners.check_output(Path(self._name))
        if is_special(self._name):
            self._file = open(self._name, "wb")  # noqa: SIM115 - see `close`
            return self._file
        self.part = durable.part_for(Path(f"{self.target}.part"))
        descriptor = open_descriptor(self.part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        self._file = os.fdopen(descriptor, "wb")
        owners.keep_owner(descriptor, Path(self._name))
        syncs = is_local(self._file.fileno())
        self._pacer = Pacer(descriptor, self._file.write, syncs=syncs)
        return self._file

    def write(self, *chunks: bytes) -> None:
        """Append bytes with throttling, so as not to stall a member's log on the same disk."""
        assert self._file
        for chunk in chunks:
            (self._pacer or self._file).write(chunk)

    def publish(self) -> None:
        """Sync the file, and replace the target with it."""
        assert self._file
        self._file.close()
        if self.part:
            durable.publish(self.part, self.target)

    def close(self) -> None:
        """Remove the file unless it was published."""
        if self._file:
            # Ignore an error of closing, as when the buffer does not fit on the disk: the temporary
            # file must still be removed.
            with suppress(OSError):
                self._file.close()
        # The file may exist although it is not open, if a signal has interrupted `open`.
        if self.part:
            with suppress(OSError):
                self.part.unlink()
