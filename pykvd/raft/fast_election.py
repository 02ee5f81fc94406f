"""Elections that need no random timeout (docs/adr/0018-fast-elections.md).

A member with evidence that there is no leader starts a poll: it asks all voters for pre-votes, with
its rank. Members yield to a better rank, so the order needs no timers and holds on slow disks and
links. The vote that follows is Raft's own, and the random timeout keeps running as a fallback.

A poll's request is a PRE_VOTE with the context CAMPAIGN_POLL. It uses two fields that a usual
request leaves empty: `hint` is the sender's priority, and `reject` means "I will not lead".

Invariants:

- A poll changes no term, vote or log. It only decides when `Raft.request_votes` is called, so wrong
  evidence can cost an election, but never gives a term two leaders.
- That call needs the pre-votes of a majority, so a member that is cut off raises no term.
- A member has at most one poll, which asks for the next term. The poll ends with a new term, with
  a leader's message, when no majority is connected any more, or after an election timeout.
- A polling member grants another poll's request only for a log that is up to date and a better
  `_rank`. No two members have the same rank, as it ends with the id.
- `Poll.has_yielded` is never reset, and a poll that has yielded neither asks nor wins.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.raft.message import CAMPAIGN_POLL, Message, MessageKind
from pykvd.raft.quorum import VoteResult
from pykvd.raft.types import NONE, Link

if TYPE_CHECKING:
    from pykvd.raft.core import Raft

#: Ticks that a member with a majority of pre-votes waits for the other connected voters, one of
#: which may be a better candidate.
WAIT_TICKS: Final = 2
#: Ticks of silence after which a leader whose connection has ended counts as gone.
VANISHED_TICKS: Final = 3


class Poll:
    """One round of pre-votes in a fast election, which lasts at most an election timeout.

    `lost` is the leader to replace, or NONE.
    """

    def __init__(self, lost: int) -> None:
        self.lost = lost
        self.elapsed = 0
        self.ticks_with_majority = 0
        self.granted: set[int] = set()
        #: The voters whose pre-vote requests showed a log that is older than this member's.
        self.behind: set[int] = set()
        self.has_yielded = False


class FastElection:
    """Starts an election without the random timeout when there is evidence of a lost leader.

    It keeps one member's evidence and its poll. A leader's message or a new term ends the poll.
    """

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._connected: set[int] = set()
        #: Ticks during which this term's election may still be in progress. Until they have passed,
        #: this member does not start a fast election merely because it knows no leader.
        self._electing = raft.config.election_ticks if _has_missed_two_terms(raft) else 0
        #: This member's priority in a fast election; None while the member is unfit to lead.
        self.priority: int | None = None
        #: Whether the leader's heartbeats have allowed fast elections, in which followers replace a
        #: lost leader without waiting for Raft's random election timeout.
        self.may_replace = False
        self.poll: Poll | None = None

    # Evidence

    def term_changed(self) -> None:
        """After a change of term, cancel any fast election, so as not to disturb the new term's."""
        self.poll = None
        self._electing = self._raft.config.election_ticks

    def link_changed(self, peer: int, link: Link) -> None:
        """Start or end a fast election when a peer connection is made, lost or refused."""
        raft = self._raft
        if link is Link.UP:
            self._connected.add(peer)
            self.start_if_leaderless()
            return
        self._connected.discard(peer)
        if not self._is_majority(self._connected):
            # When the connections to a majority have ended, do not blame the leader. The fault may
            # be in a proxy that all members share; when the proxy is back, so is the leader.
            self.poll = None
            self.may_replace = False
        elif link is Link.REFUSED and peer == raft.leader and self.may_replace:
            self._leader_is_gone("refuses connections")

    def start_if_leaderless(self) -> None:
        """Ask for pre-votes if a majority is connected, and no leader or election is known."""
        raft = self._raft
        # Never start a fast election in term 1: the code that drives this Raft core starts a new
        # cluster's first election itself.
        if raft.leader != NONE or self._electing or raft.term <= 1:
            return
        if raft.config.fast_elections and self._is_majority(self._connected):
            self.poll = self.poll or Poll(NONE)
            self._ask_all(self.poll)

    def _leader_is_gone(self, evidence: str) -> None:
        raft = self._raft
        if self.poll is None:
            raft.logger.info("%x asks for pre-votes: leader %x %s", raft.id, raft.leader, evidence)
            self.poll = Poll(raft.leader)
            self._ask_all(self.poll)

    def tick(self) -> None:
        """Resend pre-vote requests that may be lost, and try to replace a silent leader."""
        raft = self._raft
        poll = self.poll
        self._electing = max(0, self._electing - 1)
        if poll is not None:
            poll.elapsed += 1
            if self._is_majority(poll.granted):
                poll.ticks_with_majority += 1
            if poll.elapsed >= raft.config.election_ticks:
                self.poll = None
            elif self._is_won(poll):
                raft.request_votes()
            else:
                self._ask_all(poll)
        # Wait one tick more than the election timeout, because the first tick may have come just
        # after the leader's last message.
        if self.may_replace and raft.election_elapsed > raft.config.election_ticks:
            self._leader_is_silent()
        elif self.may_replace and self._has_leader_vanished():
            self._leader_is_gone("has closed its connection, and is silent")

    def _has_leader_vanished(self) -> bool:
        """Return whether the leader's connection has ended, and it has been silent for a while.

        A container's network may go with its process, and then nothing refuses a dial.
        """
        raft = self._raft
        return raft.leader not in self._connected and raft.election_elapsed >= VANISHED_TICKS

    def _leader_is_silent(self) -> None:
        if self._raft.promotable:
            self._leader_is_gone("is silent")
            self._raft.become_follower(self._raft.term, NONE)

    # Messages

    def step(self, message: Message) -> bool:
        """Process a message about the next term; return True if it needs no further handling."""
        raft = self._raft
        is_request = message.kind is MessageKind.PRE_VOTE
        if is_request and raft.config.fast_elections:
            if message.sender == raft.leader:
                self._leader_is_gone("no longer leads")
            elif self.may_replace and raft.election_elapsed >= raft.config.election_ticks:
                self._leader_is_silent()
        poll = self.poll
        if poll is None:
            return False
        if is_request and message.context == CAMPAIGN_POLL:
            self._respond(poll, message)
            return True
        if is_request and raft.log.is_up_to_date(message.index, message.log_term):
            # The sender is in Raft's ordinary pre-vote phase, and its log is up to date. Give up
            # this member's fast election: the sender gets this member's pre-vote, and would never
            # withdraw its own candidacy.
            poll.has_yielded = True
        if message.kind is MessageKind.PRE_VOTE_RESPONSE and not message.reject:
            poll.granted.add(message.sender)
            if self._is_won(poll):
                raft.request_votes()
                return True
        return False

    def _respond(self, poll: Poll, request: Message) -> None:
        raft = self._raft
        is_current = raft.log.is_up_to_date(request.index, request.log_term)
        if not is_current:
            poll.behind.add(request.sender)
        own = self._request(poll, request.sender)
        if is_current and not request.reject and _rank(request) > _rank(own):
            poll.has_yielded = True
            raft.respond_to_vote(request, grant=True)
        elif not own.reject and request.sender not in poll.granted:
            # The sender ranks below this member as a candidate, so send it our pre-vote request
            # again. It has ignored the first request if it did not yet know that the leader was
            # lost.
            raft.send(own)

    def _ask_all(self, poll: Poll) -> None:
        raft = self._raft
        if raft.promotable and not poll.has_yielded:
            for voter in sorted(self._connected_voters() - poll.granted):
                raft.send(self._request(poll, voter))

    def _request(self, poll: Poll, voter: int) -> Message:
        raft = self._raft
        return Message(
            MessageKind.PRE_VOTE,
            to=voter,
            sender=raft.id,
            term=raft.term + 1,
            index=raft.log.last_index,
            log_term=raft.log.last_term,
            reject=not self._wants_to_lead(poll),
            hint=self.priority or 0,
            context=CAMPAIGN_POLL,
        )

    # The outcome

    def _wants_to_lead(self, poll: Poll) -> bool:
        raft = self._raft
        if poll.has_yielded or self.priority is None or not (raft.may_campaign and raft.promotable):
            return False
        return (self.priority > 0 or self._is_only_choice(poll)) and (
            not raft.has_unapplied_conf_change()
        )

    def _is_only_choice(self, poll: Poll) -> bool:
        """Return whether only this member can win: the others need its vote but have older logs."""
        others = self._connected_voters() - {poll.lost}
        without_us = self._raft.vote_result(dict.fromkeys(others, True))
        return others <= poll.behind and without_us is not VoteResult.WON

    def _is_won(self, poll: Poll) -> bool:
        if not (self._is_majority(poll.granted) and self._wants_to_lead(poll)):
            return False
        is_unanimous = self._connected_voters() - {poll.lost} <= poll.granted
        return is_unanimous or poll.ticks_with_majority >= WAIT_TICKS

    def _connected_voters(self) -> set[int]:
        return {each for each in self._connected if self._raft.conf.is_voter(each)}

    def _is_majority(self, others: set[int]) -> bool:
        votes = dict.fromkeys((self._raft.id, *others), True)
        return self._raft.vote_result(votes) is VoteResult.WON


def _has_missed_two_terms(raft: Raft) -> bool:
    """Return whether a starting member has applied nothing of this term or the one before.

    That is true of a member in a crash loop. If it polled at each start, the others would never
    time out.
    """
    return (raft.log.term(raft.log.applied) or 0) < raft.term - 1


def _rank(request: Message) -> list[int]:
    """Rank a pre-vote request's sender: willing to lead, newest log, priority, then lowest id."""
    return [int(not request.reject), request.log_term, request.index, request.hint, -request.sender]
