"""Keeps the reports that a member with data has received, in responses and in calls."""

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

#: Seconds for which the status report from a clone or from a member of another cluster stays valid.
#: The sender repeats its report several times within that period.
APART_SECONDS = 10.0


class Contacts:
    """Stores real peers' status reports apart from those of clones, which have the same ids."""

    def __init__(self) -> None:
        #: The responses in the last round of calls to other members, by URL.
        self.responses: Mapping[str, Newcomer | MemberState | None] = {}
        # The last report of each real peer, by id. A report stays valid after its member has
        # stopped.
        self._members: dict[int, MemberState] = {}
        # The last report of each clone or other cluster and the time of its arrival, by id and
        # URLs.
        self._apart: dict[str, tuple[float, MemberState]] = {}
        # By peer URLs, the founding members whose store began with other data than this member's;
        # their cluster id may differ too. An entry stays while that member is stopped, until a
        # member at its URLs reports equal data.
        self._with_other_data: dict[str, MemberState] = {}

    @property
    def has_others(self) -> bool:
        """Whether a clone or a member of another cluster has reported lately."""
        return bool(self._apart)

    def note(self, own: MemberState, other: MemberState, now: float) -> bool:
        """Store a report; return whether it comes from a real member of this cluster."""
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
        """Forget the clones and other clusters that have not reported for APART_SECONDS."""
        self._apart = {k: v for k, v in self._apart.items() if now - v[0] < APART_SECONDS}

    def reports(self, seconds: float = 0.0) -> PeerReports:
        """Return all status reports of other members, noting the `seconds` spent on collecting."""
        members = {f"{each:x}": other for each, other in self._members.items()}
        apart = {key: other for key, (_, other) in self._apart.items()}
        return PeerReports(self.responses, members | apart | self._with_other_data, seconds)

    def urls_of(self, member_id: int) -> tuple[str, ...]:
        """Return the peer URLs at which a member has last reported to run."""
        other = self._members.get(member_id)
        return dict(other.addresses).get(member_id, ()) if other else ()

    def twin_urls(self, own: MemberState) -> list[str]:
        """Return the URLs at which a second process with this member's id may run.

        These are the URLs that the cluster has recorded for this member, except the present ones.
        """
        states = (
            each for each in PeerReports(self.responses).responding if each.identity == own.identity
        )
        urls = {url for each in (own, *states) for url in each.member(own.member_id).peer_urls}
        # A member without --initial-advertise-peer-urls records the default localhost URLs, at
        # which any other server of this machine may listen now. So leave those URLs out.
        return sorted(urls.difference(own.urls, map(str, DEFAULT_PEER_URLS)))

    def other_clusters(self, own: MemberState, urls: Sequence[str]) -> dict[str, MemberState]:
        """Return the members of other clusters that have responded at one of these URLs."""
        responses = PeerReports(self.responses).states
        return {url: e for url, e in responses if url in urls and is_another_cluster(own, e)}

    def calling_copies(self, own: MemberState) -> list[MemberState]:
        """Return the members that have called from a clone of this cluster, or its original."""
        others = (each for _, each in self._apart.values() if each.identity != own.identity)
        related = (each for each in others if has_common_past(own, each))
        return [each for each in related if {own.identity, each.identity} & {*own.copies}]
