"""Writes an export to a stream so that a part of it never parses.

YAML and JSON Lines are valid after each record, and the reader of a pipe does not see the exit
status of its writer. `import --prune` would take a part for the whole, and delete the other keys.
"""

import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from typing import BinaryIO

from pykvctl.terminal.platforms import enlarge_pipe

#: The line that is appended to a failed export so that no parser accepts the file. Its `@` cannot
#: begin a token in YAML or JSON. If the export broke off within an unquoted YAML key, the `@` would
#: continue that key, but the `: ` is then a syntax error.
FAILURE_LINE = "@ incomplete: pykvctl export has failed\n"
#: Linux writes up to this many bytes to a pipe atomically: completely or not at all.
ATOMIC_BYTES = 4096


class ExportStream:
    """Writes an export to a stream so that an incomplete export is a syntax error.

    Call `write` once, and `mark_failed` if the export fails before, during or after that.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        #: In a regular file, the offset at which the last complete write has ended.
        self._offset = 0

    def write(self, records: Iterable[bytes]) -> None:
        """Write the records; raises OSError.

        SIGKILL leaves no time for `mark_failed`. So each write but the last includes the first
        byte of the next record, which is a syntax error until its rest follows.
        """
        chunk = b""
        for record in records:
            if chunk and len(chunk) + len(record) >= ATOMIC_BYTES:
                self._flush(chunk + record[:1])
                chunk = record[1:]
            else:
                chunk += record
        self._flush(chunk)

    def _flush(self, chunk: bytes) -> None:
        self._file.write(chunk)
        self._file.flush()
        if self._file.seekable():
            self._offset = self._file.tell()

    def mark_failed(self) -> None:
        """End the stream with FAILURE_LINE; never raises OSError, which would hide the cause.

        An empty regular file stays empty, because scripts tell a failure by that.
        """
        if _is_empty_file(self._file):
            return
        # Make room in the pipe first. Otherwise this write could block, and a signal could not end
        # an export whose reader has paused.
        enlarge_pipe(self._file)
        try:
            self._file.write(b"\n" + FAILURE_LINE.encode())
            self._file.flush()
        except OSError:
            # The failure line could not be appended, and a full disk may have cut the export
            # exactly between two records, so that it would look complete. Truncate the file to the
            # end of the last successful write: writes deliberately end inside a record, so parsers
            # reject the file.
            if self._offset:
                with suppress(OSError):
                    os.ftruncate(self._file.fileno(), self._offset)


def _is_empty_file(file: BinaryIO) -> bool:
    try:
        status = os.fstat(file.fileno())
    except OSError:
        return False
    return stat.S_ISREG(status.st_mode) and not status.st_size
