"""The three byte streams of an invocation.

Keys and values are bytes and need not be UTF-8, so nothing here is text. Each `write` is flushed:
the process may be ended by a signal at any time, and a reader of a pipe wants events at once.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import ExitStack
from typing import BinaryIO, TextIO, cast

from pykvd.common.platforms import means_broken_pipe

#: The exit status that a shell shows after SIGPIPE.
NO_READER = 128 + 13
#: A long output is written in parts of about this size, which a pipe takes at once.
WRITE_BYTES = 1 << 16


class Streams:
    """Standard input, output and error; writes are whole, also from several threads."""

    def __init__(self, stdin: BinaryIO, stdout: BinaryIO, stderr: BinaryIO) -> None:
        self.stdin = stdin
        self.stdout = stdout
        self.stderr = stderr
        #: The last lines written to standard error, from which the hint after a failure is chosen.
        self.last_errors: deque[str] = deque(maxlen=8)
        #: Held by each thread that writes.
        self.lock = threading.RLock()
        #: Holds the progress line while one is on the terminal; closing this erases the line.
        self.progress = ExitStack()

    def write(self, data: bytes) -> None:
        """Write to standard output."""
        with self.lock:
            try:
                self.stdout.write(data)
                self.stdout.flush()
            except OSError as error:
                if means_broken_pipe(error):
                    raise BrokenPipeError from None
                raise

    def write_pieces(self, pieces: Iterable[bytes]) -> None:
        """Write an output that may be too long to join; other threads' writes can come between."""
        gathered: list[bytes] = []
        size = 0
        for piece in pieces:
            gathered.append(piece)
            size += len(piece)
            if size >= WRITE_BYTES:
                self.write(b"".join(gathered))
                gathered.clear()
                size = 0
        self.write(b"".join(gathered))

    def line(self, text: str) -> None:
        """Write a line to standard output."""
        self.write(encode(text) + b"\n")

    def error_line(self, text: str) -> None:
        """Write a line to standard error; ignores a full disk, as the exit status is enough."""
        with self.lock:
            self.last_errors.append(text)
            self.progress.close()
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


def decode(data: bytes) -> str:
    """The reverse of `encode`, which keeps every byte in any locale."""
    return data.decode("utf-8", "surrogateescape")


def standard_streams() -> Streams:
    """The standard streams of the process."""
    return Streams(_open(sys.stdin, "rb"), _open(sys.stdout, "wb"), _open(sys.stderr, "wb"))


def _open(stream: TextIO | None, mode: str) -> BinaryIO:
    """Open a standard stream in binary mode, or the null device if the stream is closed (None).

    Unlike `stream.buffer` it writes all it is given also with PYTHONUNBUFFERED.
    """
    if stream is None:
        return cast("BinaryIO", open(os.devnull, mode))
    return cast("BinaryIO", open(stream.fileno(), mode, closefd=False))
