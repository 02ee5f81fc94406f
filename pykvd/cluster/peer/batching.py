"""When the raft messages for a peer leave: at once, after this loop iteration, or with the next."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from math import inf

from pykvd.cluster.peer.limits import PeerLimits
from pykvd.cluster.peer.send_queue import SendQueue
from pykvd.raft import Message, MessageKind

DELAY_S = 0.003
"""Most seconds that a message which no caller needs waits for the next one."""


class Batcher:
    """Gathers the messages for one peer, and calls `send_queued` when they are due."""

    def __init__(self, limits: PeerLimits, send_queued: Callable[[], None]) -> None:
        self.queue = SendQueue(limits.queue_bytes, limits.queue_messages)
        self._send_queued = send_queued
        self._loop = asyncio.get_running_loop()
        self._flush_armed = False
        self._patience: asyncio.TimerHandle | None = None
        self._replicated_at = -inf
        #: Whether the last entries came within DELAY_S of those before, or of their commit.
        self.is_busy = False
        self._dropped = 0

    def enqueue(self, message: Message) -> None:
        """Queue a message for the next flush."""
        self._dropped += self.queue.push(message)
        if message.entries:
            now = self._loop.time()
            self.is_busy, self._replicated_at = now - self._replicated_at <= DELAY_S, now
        elif message.kind is MessageKind.COMMIT:
            self._replicated_at = self._loop.time()

    def flush_patiently(self) -> None:
        """Send what is queued with the next urgent message, or after a moment."""
        if self._patience is None and not self._flush_armed:
            self._patience = self._loop.call_later(DELAY_S, self.flush)

    def flush_soon(self) -> None:
        """Send what is queued at the end of this loop iteration."""
        if not self._flush_armed:
            self._flush_armed = True
            self._loop.call_soon(self._flush_later)

    def _flush_later(self) -> None:
        self._flush_armed = False
        if self.queue or self._dropped:
            self.flush()

    def flush(self) -> None:
        """Send what is queued now."""
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None
        self._send_queued()


def dispatch(
    peers: Mapping[int, Batcher], messages: Sequence[Message], *, at_once: bool, partner: int
) -> None:
    """Queue messages and have them flushed, as `PeerNetwork.send` describes."""
    urgent: list[Batcher] = []
    for message in messages:
        if message.kind is MessageKind.SNAPSHOT:
            raise ValueError("SNAPSHOT messages travel with their file")
        peer = peers.get(message.to)
        if peer is None:
            continue
        peer.enqueue(message)
        is_needed = message.to == partner
        if message.kind is MessageKind.COMMIT and not is_needed:
            if peer.is_busy:
                peer.flush_patiently()
            else:
                peer.flush_soon()  # after the responses to this member's callers
        elif partner and not is_needed and message.kind is MessageKind.APPEND:
            peer.flush_patiently()
        elif not at_once:
            peer.flush_soon()
        elif peer not in urgent:
            urgent.append(peer)
    for peer in urgent:
        peer.flush()
