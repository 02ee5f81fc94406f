"""A named pipe that is full until the test reads it: stderr without a reader, or a stalled disk."""

import os
from contextlib import suppress

from tests.harness import wait_until


class Pipe:
    def __init__(self, path):
        os.mkfifo(path)
        self.path = path
        self._descriptor = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        self._data = b""
        self.fill()

    def fill(self):
        with suppress(BlockingIOError):
            while True:
                os.write(self._descriptor, b"\0")

    def read(self):
        """All that others have written so far."""
        with suppress(BlockingIOError):
            while True:
                self._data += os.read(self._descriptor, 1 << 16).replace(b"\0", b"")
        return self._data.decode()

    def read_until(self, text):
        wait_until(lambda: text in self.read(), text)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        os.close(self._descriptor)
