"""The queue of raft messages for one peer: bounded, drops messages if Raft allows it. Pure."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from pykvd.raft import MessageKind

if TYPE_CHECKING:
    from pykvd.raft import Message

HEAD_BYTES: Final = 70
"""Approximate size of a message without its entries."""
ENTRY_BYTES: Final = 21
"""Approximate size of an entry without its data."""

RESENT: Final = frozenset({MessageKind.APPEND, MessageKind.COMMIT, MessageKind.HEARTBEAT})
"""Kinds of messages that a leader sends again by itself; they are dropped first."""
HEARTBEATS: Final = frozenset({MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_RESPONSE})
"""Kinds that overtake the others when more than `PASS_BYTES` wait: leadership depends on them."""
PASS_BYTES: Final = 64 << 10
_COMMITTING: Final = frozenset({MessageKind.APPEND, MessageKind.COMMIT})


def message_bytes(message: Message) -> int:
    """Return the approximate size of a Raft message on the wire, in bytes."""
    size = HEAD_BYTES + len(message.context)
    for entry in message.entries:
        size += ENTRY_BYTES + len(entry.data)
    return size


def _supersedes(message: Message, last: Message) -> bool:
    """Return whether a new Raft message makes the last queued message redundant."""
    if message.term != last.term:
        return False
    if last.kind is MessageKind.COMMIT:
        return message.kind in _COMMITTING and message.commit >= last.commit
    are_responses = last.kind is MessageKind.APPEND_RESPONSE and message.kind is last.kind
    return are_responses and not (last.reject or message.reject) and message.index >= last.index


class SendQueue:
    """A bounded FIFO queue of Raft messages for one peer, in which heartbeats may overtake.

    When full, it drops the oldest message that Raft would send again, or else the oldest.

    Invariants: `size` is the sum over the queue, and above `max_bytes` only for a single message.
    """

    def __init__(self, max_bytes: int, max_messages: int) -> None:
        self._max_bytes = max_bytes
        self._max_messages = max_messages
        self._queue: deque[tuple[Message, int]] = deque()
        self.size = 0

    def __len__(self) -> int:
        return len(self._queue)

    def push(self, message: Message) -> int:
        """Queue a message; return how many older messages were dropped to make room."""
        if self._queue and _supersedes(message, self._queue[-1][0]):
            self.size -= self._queue.pop()[1]
        size = message_bytes(message)
        dropped = 0
        while self._queue and (
            self.size + size > self._max_bytes or len(self._queue) >= self._max_messages
        ):
            self._drop_one()
            dropped += 1
        if self.size > PASS_BYTES and message.kind in HEARTBEATS:
            self._queue.insert(self._heartbeats_in_front(), (message, size))
        else:
            self._queue.append((message, size))
        self.size += size
        return dropped

    def _heartbeats_in_front(self) -> int:
        for position, (message, _) in enumerate(self._queue):
            if message.kind not in HEARTBEATS:
                return position
        return len(self._queue)

    def _drop_one(self) -> None:
        queue = self._queue
        position = 0
        for index, (message, _) in enumerate(queue):
            if message.kind in RESENT:
                position = index
                break
        self.size -= queue[position][1]
        del queue[position]

    def take(self, max_bytes: int) -> list[Message]:
        """Remove and return the oldest messages: up to about `max_bytes`, but at least one."""
        taken: list[Message] = []
        total = 0
        queue = self._queue
        while queue and (not taken or total + queue[0][1] <= max_bytes):
            message, size = queue.popleft()
            taken.append(message)
            total += size
        self.size -= total
        return taken

    def clear(self) -> int:
        """Drop all queued messages, and return their number."""
        count = len(self._queue)
        self._queue.clear()
        self.size = 0
        return count
