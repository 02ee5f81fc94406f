"""Forwards proposals so that the leader takes each at most once, in order, and asks for lost ones.

This is go-back-N. A follower numbers its proposals, and keeps each until an append brings its data
back. While one is overdue it sends a probe; the leader responds to a probe, or a gap, with the
number that it expects. Nothing is resent unasked, so a slow link carries no copies.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.raft.message import Message, MessageKind
from pykvd.raft.types import NONE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.raft.core import Raft
    from pykvd.raft.types import Entry

#: Ticks after which a follower asks the leader about a forwarded proposal. One tick would be too
#: few, since the first tick may come just after the proposal was sent.
OVERDUE_TICKS: Final = 2


class ProposalOutbox:
    """Keeps the proposals that a follower has forwarded in one term, to resend any lost ones."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._run = raft.reads.nonce.to_bytes(8, "big")
        #: The forwarded entries, each with the tick at which it was first sent; `_first` is the
        #: number of the oldest.
        self._kept: list[tuple[Entry, int]] = []
        self._first = 1
        self._ticks = 0
        #: Counts how often the forwarded proposals were resent. The leader's rejections carry this
        #: number, so that several rejections caused by one lost proposal trigger only one resend.
        self._attempt = 0

    def forward(self, entry: Entry) -> None:
        """Send a proposal to the leader, and keep it until the leader has it."""
        self._send(len(self._kept), (entry,))
        self._kept.append((entry, self._ticks))

    def appended(self, entries: Sequence[Entry]) -> None:
        """Forget a forwarded proposal, and all before it, once the leader's entries include it."""
        for entry in entries:
            for position, (kept, _) in enumerate(self._kept):
                if kept.data == entry.data:
                    self._forget(position + 1)
                    break

    def tick(self) -> None:
        """Drop the forwarded proposals that are too old, and ask the leader about overdue ones."""
        self._ticks += 1
        while self._oldest_age() > self._raft.config.forward_ticks:
            self._forget(1)
        if self._oldest_age() >= OVERDUE_TICKS:
            self.probe()

    def probe(self) -> None:
        """Ask the leader whether it has received all forwarded proposals."""
        if self._kept and self._raft.leader != NONE:
            self._send(len(self._kept), ())

    def handle_response(self, message: Message) -> None:
        """Forget the proposals that the leader has received; resend the rest if it missed one."""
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


class ProposalInbox:
    """Lets a leader take each forwarded proposal once and in order, by its sequence number.

    It keeps the next expected number for each run of each follower, for one term.
    """

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._expected: dict[tuple[int, bytes], int] = {}

    def admit(self, message: Message) -> bool:
        """Return whether a forwarded proposal is next in order; else tell its sender which is."""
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
