"""Replicates a leader's log to its peers (5.3, 7).

`Replication` owns the progress of every member and sends appends, snapshots and heartbeats. It only
reports progress; `leader` decides what is committed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.raft.errors import InvariantError
from pykvd.raft.log import entry_size
from pykvd.raft.message import Message, MessageKind
from pykvd.raft.progress import Inflights, Progress, ProgressState
from pykvd.raft.quorum import VoteResult
from pykvd.raft.types import Snapshot

if TYPE_CHECKING:
    from pykvd.raft.core import Raft
    from pykvd.raft.types import Entry

#: An append that probes a follower's log is sent without its entries if they exceed this many
#: bytes. A probe without a response is resent at each tick, and the copies would fill a slow link.
PROBE_BYTES: Final = 64 << 10


class Replication:
    """Sends one leader's entries, snapshots and heartbeats to its peers, and tracks their logs.

    Invariant: `progress` has exactly the members of the configuration, sorted. This member's own
    `match` is the last entry on its disk, not in memory (thesis 10.2.1).
    """

    def __init__(self, raft: Raft) -> None:
        self.raft = raft
        self.progress: dict[int, Progress] = {}
        self.has_peers = False
        #: The peers each of which forms a majority together with this leader alone.
        self.partners: set[int] = set()
        #: The peers for which a heartbeat response has already triggered a check for lost appends
        #: in this tick.
        self.checked: set[int] = set()
        self.follow_configuration()

    def follow_configuration(self) -> None:
        """Start tracking the progress of new members, and forget removed members."""
        raft = self.raft
        config = self.raft.config
        old = self.progress
        self.progress = {}
        for node in raft.conf.members():
            progress = old.get(node)
            if progress is None:
                inflights = Inflights(config.max_inflight_messages, config.max_inflight_bytes)
                progress = Progress(raft.log.last_index + 1, inflights)
                # A member that joins during the term counts as active at first, so that it has an
                # election timeout to respond.
                progress.recent_active = bool(old)
                if node == raft.id:
                    progress.become_replicate()
            progress.is_learner = not raft.conf.is_voter(node)
            self.progress[node] = progress
        self.has_peers = any(node != raft.id for node in self.progress)
        self.partners = {
            node
            for node in self.progress
            if node != raft.id and raft.vote_result({raft.id: True, node: True}) is VoteResult.WON
        }
        self.count_own_log()

    def probe_new_members(self) -> None:
        """Begin to probe members that a change of configuration has just added."""
        for peer, progress in self.progress.items():
            if progress.match == 0 and peer != self.raft.id:
                self.send_append(peer)

    def count_own_log(self) -> bool:
        """Set the leader's own match index to its last entry on disk; return whether it rose."""
        own = self.progress.get(self.raft.id)
        return own is not None and own.maybe_update(self.raft.log.persisted)

    def match(self, node: int) -> int:
        """The last index up to which the log of `node` is known to match ours on disk."""
        return self.progress[node].match

    def needed_after(self, index: int) -> int:
        """Return how far, up to `index`, the log can be compacted while peers catch up by snapshot.

        Without these entries they would need another snapshot. Peers that need compacted entries
        are ignored, because they need one anyway.
        """
        needed = [
            progress.needed_after
            for progress in self.progress.values()
            if progress.catching_up or progress.transferring
        ]
        return min([index, *(after for after in needed if after >= self.raft.log.offset)])

    # Appends

    def broadcast_append(self) -> None:
        """Send every peer its missing entries, or at least the commit index."""
        for peer in self.progress:
            if peer != self.raft.id and self.send_append(peer):
                self.send_all(peer)

    def broadcast_news(self) -> None:
        """Send every peer the entries not yet sent to it, or else just the commit index."""
        for peer, progress in self.progress.items():
            if peer == self.raft.id:
                continue
            if progress.state is ProgressState.REPLICATE and (
                progress.next > self.raft.log.last_index
            ):
                self._send(peer, MessageKind.COMMIT, [])
            elif self.send_append(peer):
                self.send_all(peer)

    def send_all(self, peer: int) -> None:
        """Send `peer` as many of its missing entries as the in-flight limits allow."""
        while self.progress[peer].next <= self.raft.log.last_index and self.send_append(peer):
            pass

    def send_append(self, peer: int) -> bool:
        """Send a peer one append, even if empty, or a snapshot; return False if none may go."""
        progress = self.progress[peer]
        log = self.raft.log
        if progress.paused:
            return False
        if log.term(progress.next - 1) is None:
            return self._send_snapshot(peer)
        limit = self.raft.config.max_message_bytes
        entries = log.slice(progress.next, log.last_index + 1, limit)
        if progress.state is ProgressState.PROBE and sum(map(entry_size, entries)) > PROBE_BYTES:
            entries = []
        self._append(peer, entries)
        return True

    def _append(self, peer: int, entries: list[Entry]) -> None:
        progress = self.progress[peer]
        self._send(peer, MessageKind.APPEND, entries)
        progress.sent(progress.next - 1 + len(entries), sum(map(entry_size, entries)))

    def _send(self, peer: int, kind: MessageKind, entries: list[Entry]) -> None:
        raft = self.raft
        previous = self.progress[peer].next - 1
        raft.send(
            Message(
                kind,
                to=peer,
                sender=raft.id,
                term=raft.term,
                index=previous,
                log_term=raft.log.term(previous) or 0,
                commit=raft.log.commit,
                entries=entries,
            )
        )

    def _send_snapshot(self, peer: int) -> bool:
        progress = self.progress[peer]
        raft = self.raft
        if not progress.recent_active:
            raft.logger.debug("%x sends no snapshot to %x: it is not active", raft.id, peer)
            return False
        if progress.transferring:
            # Send a peer one snapshot at a time: with two in flight, the end of one could be taken
            # for the end of the other.
            raft.logger.debug("%x is still sending a snapshot to %x", raft.id, peer)
            return False
        index = raft.log.applied
        term = raft.log.term(index)
        if term is None:
            raise InvariantError(f"no term for applied entry {index}")
        raft.logger.info("%x sends snapshot at %d to %x", raft.id, index, peer)
        progress.become_snapshot(index)
        raft.send(
            Message(
                MessageKind.SNAPSHOT,
                to=peer,
                sender=raft.id,
                term=raft.term,
                snapshot=Snapshot(index, term, raft.conf_at_applied),
            )
        )
        return True

    # Responses

    def handle_append_response(self, message: Message) -> bool:
        """Process a follower's response to an append; return whether its match index rose."""
        progress = self.progress.get(message.sender)
        if progress is None:
            return False
        progress.recent_active = True
        if message.reject:
            self._back_off(progress, message)
            return False
        was_paused = progress.paused
        advanced = self._advance(progress, message.index)
        # If appends to the follower were paused, send one even without entries: the follower may
        # also lack the commit index.
        if not was_paused or self.send_append(message.sender):
            self.send_all(message.sender)
        if progress.match >= self.raft.log.commit:
            progress.catching_up = False
        return advanced

    def _back_off(self, progress: Progress, message: Message) -> None:
        """Search for the point where the logs diverge, a term at a time (5.3, last paragraphs)."""
        hint = message.hint
        if message.log_term:
            hint = self.raft.log.last_index_not_after(hint, message.log_term).index
        if not progress.maybe_decrement(message.index, hint):
            return
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        self.send_append(message.sender)

    def _advance(self, progress: Progress, index: int) -> bool:
        advanced = progress.maybe_update(index)
        if progress.state is ProgressState.PROBE:
            # A delayed response from before a snapshot must not move the follower's `next` index
            # back behind that snapshot.
            if index == progress.match and index >= self.raft.log.offset:
                progress.become_replicate()
        elif progress.state is ProgressState.SNAPSHOT:
            # The follower may acknowledge a different snapshot than the one that Raft asked to
            # send, because the transport may send a newer state. Resume replication after any
            # snapshot from which the leader's log can continue.
            if progress.match >= min(progress.pending_snapshot, self.raft.log.offset):
                progress.become_replicate()
        else:
            progress.inflights.free_to(index)
        return advanced

    def report_unreachable(self, peer: int) -> None:
        """Probe `peer` instead of streaming, because appends were lost."""
        progress = self.progress.get(peer)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def report_snapshot(self, peer: int, *, ok: bool) -> None:
        """Record that a snapshot transfer ended; probe `peer` at its next heartbeat response."""
        progress = self.progress.get(peer)
        if progress is None:
            return
        progress.transferring = False
        if progress.state is not ProgressState.SNAPSHOT:
            return
        if not ok:
            progress.pending_snapshot = 0
        progress.become_probe()
        progress.probe_sent = True

    # Heartbeats

    def broadcast_heartbeat(self, *, for_reads: bool) -> None:
        """Send all peers a heartbeat, whose responses confirm reads.

        An extra heartbeat that is only `for_reads` skips the peers that lag.
        """
        raft = self.raft
        for peer, progress in self.progress.items():
            if peer == raft.id or (for_reads and raft.reads.lags(peer)):
                continue
            raft.send(
                Message(
                    MessageKind.HEARTBEAT,
                    to=peer,
                    sender=raft.id,
                    term=raft.term,
                    # Send a commit index of at most `match`: beyond that index the follower may
                    # have other entries than the leader.
                    commit=min(progress.match, raft.log.commit),
                    hint=int(raft.config.fast_elections),
                    context=raft.reads.context_for(peer),
                )
            )

    def handle_heartbeat_response(self, peer: int, *, for_reads: bool) -> None:
        """On a heartbeat response, send `peer` its missing entries, or check for lost appends."""
        progress = self.progress.get(peer)
        if progress is None:
            return
        progress.recent_active = True
        if progress.match >= self.raft.log.last_index and (
            progress.state is not ProgressState.PROBE
        ):
            return
        # Check a peer for lost appends only once per tick: reads cause many heartbeats in a tick,
        # and appends are in flight during most of them.
        if for_reads and peer in self.checked:
            return
        progress.probe_sent = False
        self.checked.add(peer)
        if not self.send_append(peer) and progress.state is ProgressState.REPLICATE:
            # The in-flight window is full, so send an empty append. If all appends in the window
            # were lost, only the rejection of a later append shows that.
            self._append(peer, [])

    def take_active(self) -> dict[int, bool]:
        """Return by member whether it has responded since the last call; the leader always has."""
        active = {
            node: progress.recent_active or node == self.raft.id
            for node, progress in self.progress.items()
        }
        for progress in self.progress.values():
            progress.recent_active = False
        return active
