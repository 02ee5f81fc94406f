"""A log file that other programs may rotate."""

import logging
import os
from contextlib import suppress
from pathlib import Path

from pykvd.common.files.directories import is_ours
from pykvd.common.files.pinned_paths import PinnedPath


class LogFile:
    """A log file that is reopened by name when another program has rotated it.

    It has no buffer, whose lock a stalled disk would keep at the exit.
    """

    #: The most bytes of log lines that are written in one call.
    chunk_bytes = 1 << 16

    def __init__(self, path: str | Path) -> None:
        """Open the file. Raises OSError."""
        self._path = path if isinstance(path, PinnedPath) else Path(path).absolute()
        self._open()

    def _open(self) -> None:
        if isinstance(self._path, PinnedPath) and is_ours(self._path.parent):
            # Create the log as private: it lies in the data directory, which other users may share.
            self._path.touch(0o600)
        self._file = self._path.open("ab", buffering=0)
        self._opened = os.fstat(self._file.fileno())

    def write(self, data: bytes) -> None:
        """Append to the file that currently has the log's name. Raises OSError."""
        self._reopen()
        while data:
            data = data[self._file.write(data) :]

    def _reopen(self) -> None:
        """Reopen the log if it was renamed; keep the old file if no new one can be made.

        That happens, for example, when its directory is gone.
        """
        with suppress(OSError):
            if os.path.samestat(self._path.stat(), self._opened):
                return
        with suppress(OSError):
            old = self._file
            self._open()
            old.close()

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class FileHandler(logging.Handler):
    """A logging handler that writes each line to a file before it returns."""

    def __init__(self, file: LogFile) -> None:
        super().__init__()
        self._file = file

    def emit(self, record: logging.LogRecord) -> None:
        """Format a record and append it to the log file."""
        try:
            self._file.write(f"{self.format(record)}\n".encode())
        # A logging handler must never raise into its caller.
        except Exception:  # noqa: BLE001
            self.handleError(record)

    def reopen(self) -> None:
        """Create the log file again if it was renamed."""
        assert self.lock
        with self.lock:
            self._file.write(b"")

    def close(self) -> None:
        """Close the file."""
        self._file.close()
        super().close()
