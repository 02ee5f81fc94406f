"""The common interface for reading pykvd's and etcd's store files."""

from collections.abc import Iterator
from typing import Protocol


class StoreFile(Protocol):
    """A file with records and tables, as `Environment` reads them."""

    def scan(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Records with `first <= id <= last`, ascending."""

    def newest(self) -> int:
        """The highest record id; 0 if there is no record."""

    def table(self, name: str) -> list[tuple[bytes, bytes]]:
        """All entries of one of the small tables, in key order."""

    def close(self) -> None:
        """Close the file; nothing may use it afterwards."""
