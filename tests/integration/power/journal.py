"""One ordered record of what processes did to their files, and of what clients were told."""

import fcntl
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path
from typing import BinaryIO, NamedTuple

#: op, inode, number, and the size of the data that follows.
HEADER = struct.Struct("=4Q")


class Op(IntEnum):
    """The kinds of records, each with the meaning of its inode, number and data."""

    # From recorder.c.
    WRITE = 1  # file, offset, bytes
    RESIZE = 2  # file, size
    SYNC_RANGE = 3  # file, offset, length in decimal: a write with O_DSYNC has returned
    SYNC_BEGIN = 4  # file or directory, thread
    SYNC_END = 5  # file or directory, thread
    CREATE = 6  # directory, new inode, name
    MKDIR = 7  # directory, new inode, name
    REMOVE = 8  # directory, 0, name
    RENAME = 9  # old directory, new directory, "old name/new name"
    # From the test.
    PHASE_BEGIN = 10  # 0, 0, phase
    PHASE_END = 11  # 0, 0, phase
    ACKNOWLEDGE = 12  # 0, revision, writer


class Record(NamedTuple):
    op: Op
    inode: int
    number: int = 0
    data: bytes = b""


class Journal:
    def __init__(self, path: Path) -> None:
        self.path = path
        path.touch()

    @contextmanager
    def locked(self) -> Iterator[BinaryIO]:
        """Meanwhile no recorded process is between a change and its record."""
        with self.path.open("ab", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield file

    def note(self, op: Op, name: str, number: int = 0) -> None:
        """Append one of the test's own records."""
        data = name.encode()
        with self.locked() as file:
            file.write(HEADER.pack(op, 0, number, len(data)) + data)

    def read(self, start: int = 0) -> Iterator[tuple[Record, int]]:
        """The records from an offset up to now, each with the offset of the next."""
        with self.locked():
            end = self.path.stat().st_size
        with self.path.open("rb") as file:
            file.seek(start)
            while file.tell() < end:
                op, inode, number, size = HEADER.unpack(file.read(HEADER.size))
                yield Record(Op(op), inode, number, file.read(size)), file.tell()


@dataclass
class Progress:
    """How far the scenario was at a step of the journal."""

    phase: str = ""
    finished: set[str] = field(default_factory=set)
    #: The number of acknowledged writes of each writer, and the highest revision among them.
    writes: dict[str, int] = field(default_factory=dict)
    revision: int = 0

    def apply(self, record: Record) -> None:
        match record.op:
            case Op.PHASE_BEGIN:
                self.phase = record.data.decode()
            case Op.PHASE_END:
                self.finished.add(self.phase)
            case Op.ACKNOWLEDGE:
                writer = record.data.decode()
                self.writes[writer] = self.writes.get(writer, 0) + 1
                self.revision = max(self.revision, record.number)
