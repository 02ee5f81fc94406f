"""Agrees which members without data bootstrap a cluster (docs/adr/0009-forming-a-cluster.md).

Single-decree Paxos (Lamport, "Paxos Made Simple", 2001): the value is the set of initial members,
each member without data is an acceptor, and `--bootstrap-expect` is the size of a quorum. At most
`electorate(expected)` members take part, so any two quorums have a member in common.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping


class BootstrapMember(NamedTuple):
    """The name and peer URLs of a member that has no data yet."""

    name: str
    urls: tuple[str, ...]


class Ballot(NamedTuple):
    """A Paxos ballot of the member `proposer`; higher ballots win."""

    round: int = 0
    proposer: str = ""


class Vote(NamedTuple):
    """The ballot and the initial members that a Paxos acceptor accepted last, if any."""

    ballot: Ballot = Ballot()
    initial_members: tuple[BootstrapMember, ...] = ()


class AcceptorState(NamedTuple):
    """The state of one Paxos acceptor, which must be on disk before its response is sent."""

    promised: Ballot = Ballot()
    vote: Vote = Vote()

    def promise(self, ballot: Ballot) -> AcceptorState | None:
        """Return the state after Paxos's promise, or None if the ballot is too low."""
        return self._replace(promised=ballot) if ballot > self.promised else None

    def accept(
        self, ballot: Ballot, initial_members: tuple[BootstrapMember, ...]
    ) -> AcceptorState | None:
        """Return the state after accepting these members, or None if the ballot is too low."""
        if ballot < self.promised:
            return None
        return AcceptorState(ballot, Vote(ballot, initial_members))

    def encode(self) -> bytes:
        """Encode the acceptor's state as JSON, for the file that keeps it across a crash."""
        return json.dumps(self).encode()

    @classmethod
    def decode(cls, data: bytes) -> AcceptorState:
        """Decode the acceptor's state that `encode` wrote. Raises ValueError."""
        try:
            promised, (ballot, initial_members) = json.loads(data)
            return cls(
                Ballot(*promised), Vote(Ballot(*ballot), as_bootstrap_members(initial_members))
            )
        except TypeError as error:
            raise ValueError(str(error)) from None


def as_bootstrap_members(items: list[tuple[str, list[str]]]) -> tuple[BootstrapMember, ...]:
    """Convert JSON lists of name and URLs to members."""
    return tuple(BootstrapMember(str(name), tuple(map(str, urls))) for name, urls in items)


def electorate(expected: int) -> int:
    """Return the most Paxos acceptors among which any two groups of `expected` still overlap."""
    return 2 * expected - 1


def to_propose(
    expected: int, promises: Mapping[BootstrapMember, Vote], cluster_id: int = 0
) -> tuple[BootstrapMember, ...]:
    """Return the Paxos value to propose after these promises; empty without a quorum.

    A value that a lower ballot may have chosen has to be proposed again. A new value has the
    initial members and, unless it is 0, the `cluster_id`, encoded as a member without URLs.
    """
    if len(promises) < expected:
        return ()
    newest = max(promises.values(), key=lambda vote: vote.ballot)
    identified = (BootstrapMember(f"{cluster_id:x}", ()),) if cluster_id else ()
    return newest.initial_members or (*sorted(promises)[:expected], *identified)


def split_value(value: tuple[BootstrapMember, ...]) -> tuple[tuple[BootstrapMember, ...], int]:
    """Split a Paxos value into the initial members and the cluster id (0 if it has none)."""
    if value and not value[-1].urls:
        return value[:-1], int(value[-1].name, 16)
    return value, 0
