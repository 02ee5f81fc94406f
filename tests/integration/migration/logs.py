"""Writes logs as etcd does, from given records."""

from collections.abc import Iterable
from pathlib import Path

import google_crc32c
from google.protobuf.message import Message

from pykvd.pb.etcd_files_pb2 import Entry, HardState, Metadata, Record, Snapshot

KINDS: dict[type[Message], int] = {Metadata: 1, Entry: 2, HardState: 3, Snapshot: 5}


def encoded(records: Iterable[Message], crc: int = 0) -> tuple[bytes, int]:
    """The file with these records behind one with the CRC so far; returns the CRC after them."""
    parts = [framed(Record(type=4, crc=crc))]
    for message in records:
        data = message.SerializeToString()
        crc = google_crc32c.extend(crc, data)
        parts.append(framed(Record(type=KINDS[type(message)], crc=crc, data=data)))
    return b"".join(parts), crc


def framed(record: Record) -> bytes:
    data = record.SerializeToString()
    padding = -len(data) % 8
    frame = len(data) | ((0x80 | padding) << 56 if padding else 0)
    return frame.to_bytes(8, "little") + data + bytes(padding)


def write_log(directory: Path, files: Iterable[tuple[int, list[Message]]]) -> None:
    """Write files, each with the index that its name tells and its records."""
    directory.mkdir(exist_ok=True)
    crc = 0
    for number, (first, records) in enumerate(files):
        content, crc = encoded(records, crc)
        # etcd allocates more than it needs.
        (directory / f"{number:016x}-{first:016x}.wal").write_bytes(content + bytes(4096))


def entries(first: int, last: int, term: int = 1, size: int = 200) -> list[Entry]:
    """Entries with these indexes."""
    return [Entry(index=n, term=term, data=b"%d" % n * size) for n in range(first, last + 1)]
