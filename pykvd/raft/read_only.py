"""Reads that wait for the confirmation that their leader still leads (section 8, thesis 6.4).

All reads that arrive between two Readys form one round. On the leader a round holds the commit
index at its start, and is confirmed when a majority has answered a heartbeat sent after that: no
newer leader can have committed anything before the round began. On a follower a round is one
request to the leader. Confirming a round confirms all before it, so a lost answer does not matter
once a later one arrives.
"""

from __future__ import annotations

import struct
from collections import deque
from typing import Final, NamedTuple

#: The most ReadIndex heartbeat rounds that may be unconfirmed at once. Without a limit, a slow
#: member would fall ever further behind. With a low limit, reads over high-latency links would wait
#: for an earlier round to end before theirs can start.
MAX_ROUNDS: Final = 32

_CONTEXT = struct.Struct(">QQ")


class ReadRequest(NamedTuple):
    """One ReadIndex request: the member that made it, and that member's id for the read."""

    sender: int
    context: bytes


class ReadRound(NamedTuple):
    """Reads that are confirmed together; `index` must be applied before they are served."""

    number: int
    index: int  # type: ignore[assignment]  # hides tuple.index
    requests: list[ReadRequest]


class ReadOnly:
    """Groups a member's ReadIndex requests into rounds, and tracks which rounds are confirmed.

    Round numbers are never reused within a process, and `nonce` differs after a restart. So a
    response to an earlier process, term or round is recognised as old.
    """

    def __init__(self, node: int, nonce: int) -> None:
        self._node = node
        self.nonce = nonce
        self._last_round = 0
        #: The number of the last ReadIndex round that began before the leader or term last changed.
        self._base = 0
        self.waiting: list[ReadRequest] = []
        self._rounds: deque[ReadRound] = deque()
        self._acknowledged: dict[int, int] = {}

    def add(self, sender: int, context: bytes) -> None:
        """Add a ReadIndex request to the next round."""
        self.waiting.append(ReadRequest(sender, context))

    def may_send(self) -> bool:
        """Return whether another ReadIndex round may begin without exceeding MAX_ROUNDS."""
        return len(self._rounds) < MAX_ROUNDS

    def overlap(self) -> bool:
        """Return whether more than one ReadIndex round is in flight."""
        return len(self._rounds) > 1

    def start_round(self, index: int) -> int:
        """Make a round of the waiting reads, to be served at `index`; returns its number."""
        self._last_round += 1
        self._rounds.append(ReadRound(self._last_round, index, self.waiting))
        self.waiting = []
        return self._last_round

    @property
    def context(self) -> bytes:
        """The message context that names the latest ReadIndex round; empty if none is open."""
        return _CONTEXT.pack(self.nonce, self._last_round) if self._rounds else b""

    def context_for(self, peer: int) -> bytes:
        """Encode the latest ReadIndex round for a heartbeat; empty if `peer` has confirmed it."""
        is_open = self.acknowledged(peer) < self._last_round
        return _CONTEXT.pack(self.nonce, self._last_round) if is_open else b""

    def lags(self, peer: int) -> bool:
        """Return whether `peer` has left more than MAX_ROUNDS ReadIndex rounds unconfirmed."""
        return self._last_round - self.acknowledged(peer) > MAX_ROUNDS

    def round_of(self, context: bytes) -> int:
        """Return the ReadIndex round that a message's context names; 0 if from another process."""
        if len(context) != _CONTEXT.size:
            return 0
        nonce, number = _CONTEXT.unpack(context)
        return number if nonce == self.nonce else 0

    def acknowledge(self, peer: int, number: int) -> None:
        """Record that `peer` has responded to a heartbeat of the read round `number`."""
        if number > self.acknowledged(peer):
            self._acknowledged[peer] = number

    def acknowledged(self, peer: int) -> int:
        """Return the number of the last read round whose heartbeat `peer` has responded to."""
        return self._acknowledged.get(peer, self._base)

    def confirm(self, number: int) -> list[ReadRound]:
        """Remove and return the read rounds up to `number`, now confirmed, oldest first."""
        confirmed = []
        while self._rounds and self._rounds[0].number <= number:
            confirmed.append(self._rounds.popleft())
        return confirmed

    def reset(self) -> None:
        """After a change of leader or term, requeue this member's reads and drop those of others.

        The members that sent those reads ask the new leader themselves.
        """
        requests = [request for r in self._rounds for request in r.requests] + self.waiting
        self.waiting = [request for request in requests if request.sender == self._node]
        self._rounds.clear()
        self._acknowledged.clear()
        self._base = self._last_round
