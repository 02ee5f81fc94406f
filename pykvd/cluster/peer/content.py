"""The content of a snapshot, for its sender."""

from __future__ import annotations

from typing import TYPE_CHECKING, BinaryIO, Protocol

if TYPE_CHECKING:
    from collections.abc import Hashable
    from pathlib import Path


class Content(Protocol):
    """Bytes that stay the same while they are sent."""

    @property
    def size(self) -> int:
        """The number of bytes."""

    @property
    def identity(self) -> Hashable:
        """Contents with equal identities have equal bytes."""

    def open(self) -> BinaryIO:
        """Open the content at its beginning; ends the use of a file opened before."""


class FileContent:
    """A file on disk. Raises OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        status = path.stat()
        self.size = status.st_size
        self.identity = (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)

    def open(self) -> BinaryIO:
        """The file, to be closed by the reader."""
        return self._path.open("rb")
