"""The three byte streams of an invocation.

Keys and values are bytes and need not be UTF-8, so nothing here is text. Each `write` is flushed:
the process may be ended by a signal at any time, and a reader of a pipe wants events at once.
"""

import os
import sys
import threading
from collections import deque
from typing import BinaryIO, TextIO, cast

from pykvd.common.platforms import means_broken_pipe

#: The exit status that a shell shows after SIGPIPE.
NO_READER = 128 + 13


class Streams:
    """Standard input, output and error; writes are whole, also from several threads."""

    def __init__(self, stdin: BinaryIO, stdout: BinaryIO, stderr: BinaryIO) -> None:
        self.stdin = stdin
        self.stdout = stdout
        self.stderr = stderr
        #: The last lines of standard error, by which a failure gets its hint.
        self.last_errors: deque[str] = deque(maxlen=8)
        self._lock = threading.Lock()

    def write(self, data: bytes) -> None:
        """Write to standard output."""
        with self._lock:
            try:
                self.stdout.write(data)
                self.stdout.flush()
            except OSError as error:
                if means_broken_pipe(error):
                    raise BrokenPipeError from None
                raise

    def line(self, text: str) -> None:
        """Write a line to standard output."""
        self.write(encode(text) + b"\n")

    def error_line(self, text: str) -> None:
        """Write a line to standard error; ignores a full disk, as the exit status is enough."""
        with self._lock:
            self.last_errors.append(text)
            try:
                self.stderr.write(encode(text) + b"\n")
                self.stderr.flush()
            except BrokenPipeError:
                raise
            except OSError:
                return


def encode(text: str) -> bytes:
    """Bytes of a text that may hold undecodable command line arguments."""
    return text.encode("utf-8", "surrogateescape")


def standard_streams() -> Streams:
    """The standard streams of the process."""
    return Streams(_open(sys.stdin, "rb"), _open(sys.stdout, "wb"), _open(sys.stderr, "wb"))


def _open(stream: TextIO | None, mode: str) -> BinaryIO:
    """The bytes of a standard stream, which is None if the caller has closed its descriptor.

    Unlike `stream.buffer` it writes all it is given also with PYTHONUNBUFFERED.
    """
    if stream is None:
        return cast("BinaryIO", open(os.devnull, mode))
    return cast("BinaryIO", open(stream.fileno(), mode, closefd=False))
