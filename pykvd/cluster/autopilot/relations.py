"""Tells a member's own cluster apart from the other clusters and processes that it meets (ADR 9).

Operators clone machines, rehearse recoveries and reuse addresses, so a process that responds at a
peer URL need not belong to this member's cluster. The cluster id cannot tell: a copied data
directory has the same id. So a cluster also has a random *identity*. --force-new-cluster draws a
new identity and keeps the earlier ones in `former`; such a cluster is called *forced*.

| term      | what the operator did              | how the member can tell                         |
| --------- | ---------------------------------- | ----------------------------------------------- |
| twin      | ran a second process on a copy of  | the same identity and member id, but another    |
|           | this member's data directory       | process nonce                                   |
| clone     | ran a twin, which may since have   | a twin; or a member of the same identity that   |
|           | added further members              | lists this member's id at other URLs            |
| successor | forced a surviving member, to      | it is forced from this identity and responds at |
|           | recover from a lost majority       | its recorded URL                                |
| copy      | forced or split off a clone, such  | it descends from this identity, while this      |
|           | as to rehearse a recovery          | cluster works or still has the original         |
| stranger  | set up an unrelated cluster at an  | both sides were given an                        |
|           | address that --join reaches        | --initial-cluster-token, and the tokens differ  |
| apart     | any of the above, if the cluster   | another identity, a twin or a clone; its report |
|           | id is this member's                | must not replace that of the real member        |

In every function `own` is this member's state, `other` the state that another process has reported,
and `reports` all that this member has received.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.config.clustering import DEFAULT_TOKEN
from pykvd.store.membership import member_id

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.cluster.autopilot.reports import MemberState, PeerReports

OTHER_TOKEN = "the --initial-cluster-token differs"  # noqa: S105 - a message


# The functions below compare the membership histories of two members.


def _stages(state: MemberState) -> dict[int, int]:
    """Map each member id to its stage: 1 learner, 2 voter, 3 removed. An id never goes back."""
    stages = {each.id: 1 if each.is_learner else 2 for each in state.members}
    return stages | dict.fromkeys(state.removed, 3)


def knows_more(one: MemberState, other: MemberState) -> bool:
    """Return whether member `one` has applied a membership change that `other` has not."""
    stages = _stages(other)
    return any(stage > stages.get(each, 0) for each, stage in _stages(one).items())


def cluster_in_place(own: MemberState, reports: PeerReports) -> MemberState | None:
    """Find a member of another cluster that runs at the addresses of this member's peers.

    That cluster must have data, and at least half as many members that respond as this member's
    cluster lists. Returns None if there is no such cluster.
    """
    others = [each for _, each in reports.states if each.has_data]
    for other in others:
        ids = {each.member_id for each in others if each.cluster_id == other.cluster_id}
        if other.cluster_id != own.cluster_id and 2 * len(ids) >= len(own.members):
            return other
    return None


def is_another_cluster(own: MemberState, other: MemberState) -> bool:
    """Return whether two members belong to different clusters, even if those began as one."""
    if own.cluster_id != other.cluster_id:
        return True
    if not (own.identity and other.identity):
        return False
    return own.identity != other.identity or (knows_more(own, other) and knows_more(other, own))


def began_with_other_data(own: MemberState, other: MemberState) -> bool:
    """Return whether `other` was meant to found this cluster too, but with a different store."""
    if not (own.initial_data and other.initial_data):
        return False
    if own.initial_data.matches(other.initial_data):
        return False
    if other.cluster_id == own.cluster_id:
        return True
    if own.member_at(other.urls) is None:
        return False
    # The other member has another cluster id, but may still be meant for this cluster, because the
    # id of a restored cluster depends on its backup and its token. If it has already served
    # clients, take it for a leftover of an older cluster instead, unless this member began empty:
    # then the other member was restored alone, and this member should join it.
    return not other.has_data or own.initial_data.is_empty


# The functions below recognize members whose data directory or cluster was copied from another.


def descends_from(later: MemberState, earlier: MemberState) -> bool:
    """Return whether `later`'s cluster came from `earlier`'s, by cloning or --force-new-cluster."""
    return earlier.identity != later.identity and earlier.identity in later.former


def has_common_past(own: MemberState, other: MemberState) -> bool:
    """Return whether the clusters of two members share a present or former identity."""
    return any({own.identity, *own.former} & {other.identity, *other.former})


def is_in_place(own: MemberState, other: MemberState, reports: PeerReports) -> bool:
    """Return whether `other` responds at the URL that this cluster has recorded for its id.

    A copy of that member would run at another address, or beside its original.
    """
    urls = own.member(other.member_id).peer_urls
    is_there = any(reports.responses.get(url) == other for url in urls)
    return is_there and other.member_id not in running_members(own, reports)


def running_members(own: MemberState, reports: PeerReports) -> set[int]:
    """Return the ids of this member and of the members of its cluster that respond."""
    return {each.member_id for each in (own, *reports.responding) if each.identity == own.identity}


def _claims_place(own: MemberState, other: MemberState) -> bool:
    """Return whether `other` says that a member of its cluster runs where this one has that id."""
    return any(set(other.urls_of(each.id)) & set(each.peer_urls) for each in own.members)


def copies(own: MemberState, reports: PeerReports) -> set[str]:
    """Return the identities of clusters that are copies of a cluster which still runs.

    A cluster X that descends from this member's cluster is a copy if a member of X has the id of a
    member that still runs in this cluster. X is also a copy if this cluster has a leader, unless X
    lists one of its members at the peer URL that this cluster has for the same member id: then X
    may be a successor that has yet to respond at that URL. Clusters that other members have told
    this one are copies count too, even this cluster itself.
    """
    states = [own, *(each for _, each in reports.states)]
    told = {identity for each in states for identity in each.copies}
    originals = running_members(own, reports)
    later = [each for each in states if descends_from(each, own)]
    proven = {
        each.identity
        for each in later
        if each.member_id in originals or (own.leader and not _claims_place(own, each))
    }
    successors = {each.identity for each in later if is_in_place(own, each, reports)}
    return (told & {each.identity for each in states} | proven) - successors


def unconfirmed_successors(own: MemberState, reports: PeerReports) -> set[str]:
    """Return the identities of clusters that descend from this one, but do not respond in place.

    The result is empty without a leader. Such a cluster is either a successor that this member has
    yet to reach, or a copy that advertises its original's URL. Members that have joined it since do
    not count: they have no recorded URL, and call also while the survivor is down.
    """
    listed = (each for _, each in reports.states if own.member(each.member_id).peer_urls)
    later = [each for each in listed if own.leader and descends_from(each, own)]
    in_place = {each.identity for each in later if is_in_place(own, each, reports)}
    return {each.identity for each in later} - in_place


def is_displaced(own: MemberState, name: str, witnesses: Sequence[MemberState]) -> bool:
    """Return whether a member lost its place to a replacement or a recovery, not to a removal.

    `name` is the member's, and `witnesses` are the reports that list it as removed.
    """
    ours = [each for each in witnesses if not descends_from(each, own)]
    if not ours:
        return bool(witnesses)
    return any(e.member_at(own.urls) or name in (m.name for m in e.members) for e in ours)


def is_twin(own: MemberState, other: MemberState) -> bool:
    """Return whether `other` is a second process with this member's id and cluster identity."""
    is_same = (other.identity, other.member_id) == (own.identity, own.member_id)
    return is_same and bool(own.identity) and other.nonce != own.nonce


def is_clone(own: MemberState, other: MemberState) -> bool:
    """Return whether `other` runs on a copy of this member's disk, or is in a cluster with a copy.

    The log of a clone has grown separately, so it does not show that this member lacks entries.
    """
    if not own.identity or other.identity != own.identity or knows_more(own, other):
        return False
    if (other.member_id, other.nonce) == (own.member_id, own.nonce):
        # This is an earlier status report of this very process. It may list the process's former
        # URLs, but does not come from a clone.
        return False
    if is_twin(own, other) and not knows_more(other, own):
        return True
    # The other cluster lists this member's id at different URLs. That proves a clone only if this
    # member has served clients and has not changed its address. Otherwise this member may itself be
    # the copy, started from an old disk of the member at those URLs.
    there = other.member(own.member_id).peer_urls
    is_elsewhere = bool(there) and set(there).isdisjoint(own.itself.peer_urls)
    return is_elsewhere and own.has_served and not own.has_moved


def is_apart(own: MemberState, other: MemberState) -> bool:
    """Return whether `other` is a clone or of another cluster, rather than a real peer."""
    is_foreign = bool(own.identity and other.identity) and own.identity != other.identity
    return is_foreign or is_twin(own, other) or is_clone(own, other)


# The functions below recognize strangers: clusters with another --initial-cluster-token.


def has_token(other: MemberState, token: str) -> bool:
    """Return whether `other` runs with this token, or its cluster was created with the token."""
    is_founded = any(each.id == member_id(each.peer_urls, token) for each in other.members)
    return is_founded or (other.token or DEFAULT_TOKEN) == (token or DEFAULT_TOKEN)


def is_stranger(other: MemberState, token: str) -> bool:
    """Return whether `other` and this member were given different --initial-cluster-tokens."""
    return {"", DEFAULT_TOKEN}.isdisjoint((token, other.token)) and not has_token(other, token)


def is_joinable(own: MemberState, other: MemberState) -> bool:
    """Return whether this member, if empty, would join the other cluster by --join.

    A stranger does not qualify, nor does a cluster that began with the same data as this one.
    """
    return not (has_common_past(own, other) or is_stranger(other, own.token))
