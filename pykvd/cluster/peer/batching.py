"""Decides when the Raft messages for a peer leave: at once, after this loop iteration, or later."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from math import inf

from pykvd.cluster.peer.limits import PeerLimits
from pykvd.cluster.peer.send_queue import SendQueue
from pykvd.raft import Message, MessageKind

DELAY_S = 0.003
"""Seconds that a Raft message which no caller waits for may be delayed, to join the next."""


class Batcher:
    """Gathers the messages for one peer, and calls `send_queued` when they are due."""

    def __init__(self, limits: PeerLimits, send_queued: Callable[[], None]) -> None:
        self.queue = SendQueue(limits.queue_bytes, limits.queue_messages)
        self._send_queued = send_queued
        self._loop = asyncio.get_running_loop()
        self._flush_armed = False
        self._delay_timer: asyncio.TimerHandle | None = None
        self._replicated_at = -inf
        #: Whether entries flow steadily to this peer: the last ones came within DELAY_S of the
        #: previous entries or their commit.
        self.is_busy = False
        self._dropped = 0

    def enqueue(self, message: Message) -> None:
        """Queue a Raft message for the peer, to be sent at the next flush."""
        self._dropped += self.queue.push(message)
        if message.entries:
            now = self._loop.time()
            self.is_busy = now - self._replicated_at <= DELAY_S
            self._replicated_at = now
        elif message.kind is MessageKind.COMMIT:
            self._replicated_at = self._loop.time()

    def flush_after_delay(self) -> None:
        """Send the queued messages with the next urgent message, or after DELAY_S at the latest."""
        if self._delay_timer is None and not self._flush_armed:
            self._delay_timer = self._loop.call_later(DELAY_S, self.flush)

    def flush_soon(self) -> None:
        """Send the queued messages at the end of this loop iteration."""
        if not self._flush_armed:
            self._flush_armed = True
            self._loop.call_soon(self._flush_later)

    def _flush_later(self) -> None:
        self._flush_armed = False
        if self.queue or self._dropped:
            self.flush()

    def flush(self) -> None:
        """Send the messages that are queued for the peer now."""
        if self._delay_timer is not None:
            self._delay_timer.cancel()
            self._delay_timer = None
        self._send_queued()


def dispatch(
    peers: Mapping[int, Batcher], messages: Sequence[Message], *, at_once: bool, partner: int
) -> None:
    """Queue each Raft message for its peer, and schedule the sending by the message's urgency.

    `PeerNetwork.send` describes the rules.
    """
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
                peer.flush_after_delay()
            else:
                # Send the commit index at the end of the loop iteration, after the responses to
                # this member's own callers.
                peer.flush_soon()
        elif partner and not is_needed and message.kind is MessageKind.APPEND:
            peer.flush_after_delay()
        elif not at_once:
            peer.flush_soon()
        elif peer not in urgent:
            urgent.append(peer)
    for peer in urgent:
        peer.flush()
