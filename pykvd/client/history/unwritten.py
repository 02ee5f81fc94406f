"""Keeps the old values that a `revert` or `undo` has read, until they are written.

Near the quota, a write can make the server compact early, even a write that it then refuses. So
after the first write these values may exist nowhere else.
"""

from __future__ import annotations

import json
import os
from base64 import b64encode
from contextlib import contextmanager, suppress
from struct import Struct
from tempfile import SpooledTemporaryFile, mkstemp
from typing import TYPE_CHECKING, Final

from pykvd.client.history.differences import Difference
from pykvd.client.history.rescue_advice import command_line, counted, prefix_for_command
from pykvd.common.files import durable
from pykvd.common.files.oserrors import reason
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.values import KeyValue as Pair
    from pykvd.pb.kv_pb2 import KeyValue

#: A backlog of more bytes than this moves from memory to a temporary file.
MEMORY_BYTES: Final = 16 << 20
_LENGTH: Final = Struct(">Q")


class Backlog:
    """A queue of batches of differences: `add` them all, `seal` it, and then work on the `first`.

    Its file has no name, and only this user can read it. `add` and `seal` raise OSError if the file
    has no room.
    """

    def __init__(self) -> None:
        self._file = SpooledTemporaryFile(MEMORY_BYTES)  # noqa: SIM115 - see `close`
        self._batches = 0
        #: Where the first batch begins in the file.
        self._first = 0
        self.keys = 0
        """How many differences were added."""

    def __len__(self) -> int:
        return self._batches

    def add(self, batch: list[Difference]) -> None:
        """Append a batch."""
        events = [Event(prev_kv=before, kv=after) for before, after in batch]
        data = rpc.WatchResponse(events=events).SerializeToString()
        with _naming_directory():
            self._file.write(_LENGTH.pack(len(data)) + data)
        self._batches += 1
        self.keys += len(batch)

    def seal(self) -> None:
        """Make sure that the file has all batches."""
        with _naming_directory():
            self._file.flush()

    def first(self) -> list[Difference]:
        """Return the first batch, which stays in the queue."""
        return self._read(self._first)[0]

    def drop_first(self) -> None:
        """Remove the first batch."""
        self._file.seek(self._first)
        self._first += _LENGTH.size + _LENGTH.unpack(self._file.read(_LENGTH.size))[0]
        self._batches -= 1

    def __iter__(self) -> Iterator[Difference]:
        position = self._first
        for _ in range(self._batches):
            batch, position = self._read(position)
            yield from batch

    def _read(self, position: int) -> tuple[list[Difference], int]:
        """Return the batch at a position of the file, and the position of the next."""
        self._file.seek(position)
        (length,) = _LENGTH.unpack(self._file.read(_LENGTH.size))
        events = rpc.WatchResponse.FromString(self._file.read(length)).events
        return list(map(_difference, events)), position + _LENGTH.size + length

    def close(self) -> None:
        """Release the memory or the file."""
        # Closing tries once more to write what had no room.
        with suppress(OSError):
            self._file.close()


def _difference(event: Event) -> Difference:
    before = event.prev_kv if event.HasField("prev_kv") else None
    return Difference(before, event.kv if event.HasField("kv") else None)


@contextmanager
def _naming_directory() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = (
            f"cannot keep the old values in a temporary file: {reason(error)}; nothing was "
            "written. Make room, or name another directory in TMPDIR"
        )
        raise OSError(error.errno, text) from None


def save_unwritten(engine: Engine, pairs: Iterable[KeyValue | Pair], flags: Sequence[str]) -> str:
    """Save pairs in a new private file for `pykvctl import`; return what to tell the user.

    `flags` select the store and the namespace in the suggested command.
    """
    count = 0
    has_leases = False
    name = ""
    try:
        descriptor, name = mkstemp(".jsonl", "pykvd-unwritten-")
        with open(descriptor, "w", encoding="ascii") as file:
            for pair in pairs:
                key = prefix_for_command(engine, pair.key, flags)
                print(json.dumps({"key": _as_json(key), "value": _as_json(pair.value)}), file=file)
                count += 1
                has_leases |= bool(pair.lease)
        durable.sync(name)
    except OSError as error:
        part = f"; {name} has a part of them" if name else ""
        return f"the values that are not written could not be saved: {reason(error)}{part}"
    command = command_line("import", os.fsencode(name), *flags)
    leases = ", without their leases" if has_leases else ""
    return (
        f"the old values of {counted(count)} that may not be written are saved in {name}: if the "
        f"history is compacted, `{command}` writes them{leases}. That overwrites newer values, so "
        "try --dry-run first. Delete the file afterwards"
    )


def _as_json(data: bytes) -> str | dict[str, str]:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(data).decode()}
