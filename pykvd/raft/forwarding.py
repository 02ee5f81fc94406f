"""Forwards proposals so that the leader takes each at most once, in order, and asks for lost ones.

This is go-back-N. A follower numbers its proposals, and keeps each until an append brings its data
back. While one is overdue it sends a probe; the leader answers a probe, or a gap, with the number
that it expects. Nothing is repeated unasked, so a slow link carries no copies, and a leader of
0.5.0, which would append them, gets none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.raft.message import Message, MessageKind
from pykvd.raft.types import NONE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.raft.core import Raft
    from pykvd.raft.types import Entry

#: Ticks after which a proposal is overdue. The first may come just after it was sent.
OVERDUE_TICKS: Final = 2


class Outbox:
    """The proposals that this member has forwarded in one term, and has not seen come back."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._run = raft.reads.nonce.to_bytes(8, "big")
        #: Entries with the tick at which each was first sent, numbered from `_first`.
        self._kept: list[tuple[Entry, int]] = []
        self._first = 1
        self._ticks = 0
        #: Numbers each resend, so that several rejections of one gap cause one resend.
        self._attempt = 0

    def forward(self, entry: Entry) -> None:
        """Send a proposal to the leader."""
        self._send(len(self._kept), (entry,))
        self._kept.append((entry, self._ticks))

    def appended(self, entries: Sequence[Entry]) -> None:
        """Forget the proposals up to those that the leader has sent back."""
        for entry in entries:
            for position, (kept, _) in enumerate(self._kept):
                if kept.data == entry.data:
                    self._forget(position + 1)
                    break

    def tick(self) -> None:
        """Give up old proposals, and ask about overdue ones."""
        self._ticks += 1
        while self._oldest_age() > self._raft.config.forward_ticks:
            self._forget(1)
        if self._oldest_age() >= OVERDUE_TICKS:
            self.probe()

    def probe(self) -> None:
        """Ask the leader whether it has all proposals."""
        if self._kept and self._raft.leader != NONE:
            self._send(len(self._kept), ())

    def answered(self, message: Message) -> None:
        """Forget what the leader has, and repeat the rest if it has seen a gap."""
        if message.context != self._run:
            return
        self._forget(max(0, message.index - self._first))
        if message.reject and message.hint == self._attempt:
            self._attempt += 1
            for position, (entry, _) in enumerate(self._kept):
                self._send(position, (entry,))

    def _oldest_age(self) -> int:
        return self._ticks - self._kept[0][1] if self._kept else 0

    def _forget(self, count: int) -> None:
        del self._kept[:count]
        self._first += count

    def _send(self, position: int, entries: tuple[Entry, ...]) -> None:
        raft = self._raft
        raft.send(
            Message(
                MessageKind.PROPOSE,
                to=raft.leader,
                sender=raft.id,
                term=raft.term,
                index=self._first + position,
                log_term=self._first,
                entries=entries,
                hint=self._attempt,
                context=self._run,
            )
        )


class Inbox:
    """The number that the leader of one term expects from each run of each follower."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._expected: dict[tuple[int, bytes], int] = {}

    def admit(self, message: Message) -> bool:
        """Whether a PROPOSE has its sender's next proposal; answers a probe or a gap."""
        if not message.index:  # releases up to 0.5 send each proposal once, without a number
            return True
        source = message.sender, message.context
        expected = max(self._expected.get(source, 0), message.log_term)
        if message.entries and message.index == expected:
            self._expected[source] = expected + 1
            return True
        self._raft.send(
            Message(
                MessageKind.PROPOSE_RESPONSE,
                to=message.sender,
                sender=message.to,
                term=message.term,
                index=expected,
                reject=message.index > expected,
                hint=message.hint,
                context=message.context,
            )
        )
        return False
