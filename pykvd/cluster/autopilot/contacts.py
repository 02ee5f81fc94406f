"""What a member with data has heard from those with its cluster's id, in answers and calls."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.cluster.autopilot.relations import (
    began_with_other_data,
    has_common_past,
    is_another_cluster,
    is_apart,
)
from pykvd.cluster.autopilot.reports import MemberState, Newcomer, PeerReports
from pykvd.config.member import DEFAULT_PEER_URLS

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: Seconds for which the word of a clone or of another cluster counts: several of its rounds.
APART_SECONDS = 10.0


class Contacts:
    """Keeps the members of this cluster apart from their copies, which have the same ids."""

    def __init__(self) -> None:
        #: The answers to the last round of questions, by URL.
        self.answers: Mapping[str, Newcomer | MemberState | None] = {}
        # What each member said last: its going away does not unsay it.
        self._members: dict[int, MemberState] = {}
        # The same of the others, with the time, by id and URLs.
        self._apart: dict[str, tuple[float, MemberState]] = {}
        # The initial members that began with other data, by URLs; their cluster's id may differ.
        # Such a member counts while it is stopped, until a member at its URLs reports equal data.
        self._with_other_data: dict[str, MemberState] = {}

    @property
    def has_others(self) -> bool:
        """Whether a clone or another cluster was heard lately."""
        return bool(self._apart)

    def note(self, own: MemberState, other: MemberState, now: float) -> bool:
        """Record an answer or a call; returns whether it is from this member's cluster."""
        if began_with_other_data(own, other) and not own.has_data:
            self._with_other_data[str(other.urls)] = other
        else:
            self._with_other_data.pop(str(other.urls), None)
        if other.cluster_id != own.cluster_id:
            return False
        if is_apart(own, other):
            self._apart[f"{other.member_id:x} {other.urls}"] = now, other
            return False
        self._members[other.member_id] = other
        return not is_another_cluster(own, other)

    def expire(self, now: float) -> None:
        """Forget the clones and other clusters that have fallen silent."""
        self._apart = {k: v for k, v in self._apart.items() if now - v[0] < APART_SECONDS}

    def reports(self, seconds: float = 0.0) -> PeerReports:
        """All of it, for the rule; `seconds` is for how long the others could call."""
        members = {f"{each:x}": other for each, other in self._members.items()}
        apart = {key: other for key, (_, other) in self._apart.items()}
        return PeerReports(self.answers, members | apart | self._with_other_data, seconds)

    def urls_of(self, member_id: int) -> tuple[str, ...]:
        """Where a member has said that it is."""
        other = self._members.get(member_id)
        return dict(other.addresses).get(member_id, ()) if other else ()

    def twin_urls(self, own: MemberState) -> list[str]:
        """The other URLs that its cluster has for this member, where a second process may run."""
        states = (
            each for each in PeerReports(self.answers).answering if each.identity == own.identity
        )
        urls = {url for each in (own, *states) for url in each.member(own.member_id).peer_urls}
        # A member without the flag records localhost, which now may be any server of this machine.
        return sorted(urls.difference(own.urls, map(str, DEFAULT_PEER_URLS)))

    def other_clusters(self, own: MemberState, urls: Sequence[str]) -> dict[str, MemberState]:
        """The members of other clusters that have answered at some of these URLs."""
        answers = PeerReports(self.answers).standings
        return {url: e for url, e in answers if url in urls and is_another_cluster(own, e)}

    def calling_copies(self, own: MemberState) -> list[MemberState]:
        """The members of copies of this cluster, or of the original of this copy."""
        others = (each for _, each in self._apart.values() if each.identity != own.identity)
        related = (each for each in others if has_common_past(own, each))
        return [each for each in related if {own.identity, each.identity} & {*own.copies}]
