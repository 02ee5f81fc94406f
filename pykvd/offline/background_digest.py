"""Computes the SHA-256 of a file on a thread, while the caller writes or checks the file."""

import os
from contextlib import suppress
from hashlib import sha256
from queue import SimpleQueue
from threading import Thread

#: Bytes that are read and hashed at once. A piece is large because the hashing thread must wait for
#: the interpreter lock twice for each.
PIECE_BYTES = 2 << 20


class BackgroundDigest:
    """Hashes a growing file on a thread, as far as `grown` allows. Close it before the file."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._digest = sha256()
        #: The queue to the hashing thread: each size that the file has reached, and None at the
        #: end.
        self._sizes: SimpleQueue[int | None] = SimpleQueue()
        self._error: Exception | None = None
        self._is_closed = False
        self._reader = Thread(target=self._hash, name="pykvd-digest", daemon=True)
        # If no further thread can start, `result` hashes the file in the caller's thread.
        with suppress(RuntimeError):
            self._reader.start()

    def grown(self, size: int) -> None:
        """Let the thread hash the file's first `size` bytes, which will not change any more."""
        self._sizes.put(size)

    def result(self) -> bytes:
        """Wait for the SHA-256 of the bytes that `grown` has announced. Raises OSError."""
        self._sizes.put(None)
        if self._reader.ident is None:
            self._hash()
        else:
            self._reader.join()
        if self._error:
            raise self._error
        return self._digest.digest()

    def close(self) -> None:
        """Stop hashing, and wait until the thread no longer reads the file."""
        self._is_closed = True
        self._sizes.put(None)
        if self._reader.is_alive():
            self._reader.join()

    def _hash(self) -> None:
        done = 0
        try:
            while (size := self._sizes.get()) is not None:
                for offset in range(done, size, PIECE_BYTES):
                    if self._is_closed:
                        return
                    length = min(PIECE_BYTES, size - offset)
                    self._digest.update(os.pread(self._descriptor, length, offset))
                done = size
        except Exception as error:  # noqa: BLE001 - raised by `result`
            self._error = error
