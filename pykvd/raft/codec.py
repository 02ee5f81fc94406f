"""The binary form of a `Message`, for the wire between members of one cluster.

All integers are big-endian. A message is a fixed head, then `context`, then the snapshot if the
flag says so (head, configuration, data), then the entries (head and data each). Every length is
checked against the remaining bytes, so that a corrupt message raises an error instead of being
misread.
"""

from __future__ import annotations

import struct

from pykvd.raft.errors import MessageDecodeError
from pykvd.raft.membership import ConfState
from pykvd.raft.message import Message, MessageKind
from pykvd.raft.types import Entry, EntryKind, Snapshot

_HEAD = struct.Struct(">BBQQQQQQQII")
"""kind, flags, to, sender, term, index, log_term, commit, hint, context bytes, entry count"""
_SNAPSHOT = struct.Struct(">QQIQ")
"""index, term, configuration bytes, data bytes"""
_ENTRY = struct.Struct(">QQBI")
"""term, index, kind, data bytes"""

_REJECT = 1
_HAS_SNAPSHOT = 2
_TRUNCATED = "message: truncated"
#: Message kinds by number: a dict lookup is faster than calling the enum.
_KINDS = {int(kind): kind for kind in MessageKind}
_ENTRY_KINDS = {int(kind): kind for kind in EntryKind}


def encode_message(message: Message) -> bytes:
    """Encode a Raft message for the wire."""
    flags = _REJECT if message.reject else 0
    parts: list[bytes] = [b"", message.context]
    snapshot = message.snapshot
    if snapshot is not None:
        flags |= _HAS_SNAPSHOT
        conf = snapshot.conf_state.encode()
        head = _SNAPSHOT.pack(snapshot.index, snapshot.term, len(conf), len(snapshot.data))
        parts += [head, conf, snapshot.data]
    for entry in message.entries:
        parts.append(_ENTRY.pack(entry.term, entry.index, entry.kind, len(entry.data)))
        parts.append(entry.data)
    parts[0] = _HEAD.pack(
        message.kind,
        flags,
        message.to,
        message.sender,
        message.term,
        message.index,
        message.log_term,
        message.commit,
        message.hint,
        len(message.context),
        len(message.entries),
    )
    return b"".join(parts)


def decode_message(data: bytes) -> Message:
    """Decode a Raft message from the wire; raises `MessageDecodeError`."""
    try:
        return _decode(data)
    except struct.error:
        raise MessageDecodeError(_TRUNCATED) from None
    except KeyError as error:
        raise MessageDecodeError(f"message: {error} is not a valid kind") from None


def _decode(data: bytes) -> Message:
    kind, flags, to, sender, term, index, log_term, commit, hint, size, count = _HEAD.unpack_from(
        data
    )
    if flags & ~(_REJECT | _HAS_SNAPSHOT):
        raise MessageDecodeError(f"message: unknown flags {flags:#x}")
    context, at = _take(data, _HEAD.size, size)
    snapshot: Snapshot | None = None
    if flags & _HAS_SNAPSHOT:
        snapshot, at = _decode_snapshot(data, at)
    entries = []
    for _ in range(count):
        entry, at = _decode_entry(data, at)
        entries.append(entry)
    if at != len(data):
        raise MessageDecodeError("message: bytes left over")
    reject = bool(flags & _REJECT)
    return Message(
        _KINDS[kind],
        to,
        sender,
        term,
        index,
        log_term,
        commit,
        tuple(entries),
        snapshot,
        reject,
        hint,
        context,
    )


def _take(data: bytes, at: int, size: int) -> tuple[bytes, int]:
    """Return the `size` bytes at offset `at`, and the offset after them."""
    end = at + size
    if end > len(data):
        raise MessageDecodeError(_TRUNCATED)
    return data[at:end], end


def _decode_snapshot(data: bytes, at: int) -> tuple[Snapshot, int]:
    index, term, conf_size, size = _SNAPSHOT.unpack_from(data, at)
    conf, at = _take(data, at + _SNAPSHOT.size, conf_size)
    content, at = _take(data, at, size)
    return Snapshot(index, term, ConfState.decode(conf), content), at


def _decode_entry(data: bytes, at: int) -> tuple[Entry, int]:
    term, index, kind, size = _ENTRY.unpack_from(data, at)
    content, at = _take(data, at + _ENTRY.size, size)
    return Entry(term, index, _ENTRY_KINDS[kind], content), at
