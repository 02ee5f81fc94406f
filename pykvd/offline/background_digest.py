"""Computes the SHA-256 of a file on a thread, while the caller writes or checks the file."""

import os
from contextlib import suppress
from hashlib import sha256
from queue import SimpleQueue
from threading import Thread

#: Large, because the thread waits for the interpreter lock twice for each piece.
PIECE_BYTES = 2 << 20


class BackgroundDigest:
    """Hashes as much of a file as `grown` allows. Close it before the file."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._digest = sha256()
        #: The sizes that the file has reached, and None at the end.
        self._sizes: SimpleQueue[int | None] = SimpleQueue()
        self._error: Exception | None = None
        self._is_closed = False
        self._reader = Thread(target=self._hash, name="pykvd-digest", daemon=True)
        with suppress(RuntimeError):  # without a further thread, `result` does the work
            self._reader.start()

    def grown(self, size: int) -> None:
        """Note that the first `size` bytes are written, and will not change."""
        self._sizes.put(size)

    def result(self) -> bytes:
        """Wait for the digest of those bytes. Raises OSError."""
        self._sizes.put(None)
        if self._reader.ident is None:
            self._hash()
        else:
            self._reader.join()
        if self._error:
            raise self._error
        return self._digest.digest()

    def close(self) -> None:
        """Stop reading."""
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
