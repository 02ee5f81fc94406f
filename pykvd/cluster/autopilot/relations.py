"""Tells a member's own cluster from a successor, a copy and a stranger (ADR 9)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.config.clustering import DEFAULT_TOKEN
from pykvd.store.membership import member_id

if TYPE_CHECKING:
    from pykvd.cluster.autopilot.reports import MemberState, PeerReports

OTHER_TOKEN = "the --initial-cluster-token differs"  # noqa: S105 - a message


# Histories


def _stages(standing: MemberState) -> dict[int, int]:
    """How far each id has come on its one way: learner, voter, removed."""
    stages = {each.id: 1 if each.is_learner else 2 for each in standing.members}
    return stages | dict.fromkeys(standing.removed, 3)


def knows_more(one: MemberState, other: MemberState) -> bool:
    """Whether `one` has applied a change of the membership that `other` has not."""
    stages = _stages(other)
    return any(stage > stages.get(each, 0) for each, stage in _stages(one).items())


def cluster_in_place(own: MemberState, heard: PeerReports) -> MemberState | None:
    """A member of another cluster with data, if that answers where this one's majority would."""
    others = [each for _, each in heard.standings if each.has_data]
    for other in others:
        ids = {each.member_id for each in others if each.cluster_id == other.cluster_id}
        if other.cluster_id != own.cluster_id and 2 * len(ids) >= len(own.members):
            return other
    return None


def would_expel(own: MemberState, other: MemberState) -> bool:
    """Whether --force-new-cluster here would cut off `other` and its data."""
    is_ours = other.cluster_id == own.cluster_id and other.identity not in own.former
    return is_ours and other.has_data and other.member_id not in {own.member_id, *own.removed}


def is_another_cluster(own: MemberState, other: MemberState) -> bool:
    """Whether two members have different histories, even if their clusters began as one."""
    if own.cluster_id != other.cluster_id:
        return True
    if not (own.identity and other.identity):
        return False
    return own.identity != other.identity or (knows_more(own, other) and knows_more(other, own))


def began_with_other_data(own: MemberState, other: MemberState) -> bool:
    """Whether `other` is an initial member of this member's cluster, with a different store."""
    if not (own.initial_data and other.initial_data) or own.initial_data == other.initial_data:
        return False
    if other.cluster_id == own.cluster_id:
        return True
    if own.member_at(other.urls) is None:
        return False
    # The id of a restored cluster depends on its backup and its token, so a member with another id
    # may have been meant for this cluster. One that has served is left over from an older cluster,
    # unless this member is empty: then it was restored alone, and this member should join it.
    return not other.has_data or own.initial_data.is_empty


# Copies


def descends_from(later: MemberState, earlier: MemberState) -> bool:
    """Whether the cluster of `later` has split from that of `earlier`, by force or as a clone."""
    return earlier.identity != later.identity and earlier.identity in later.former


def has_common_past(own: MemberState, other: MemberState) -> bool:
    """Whether two clusters began as one."""
    return any({own.identity, *own.former} & {other.identity, *other.former})


def is_in_place(own: MemberState, other: MemberState, heard: PeerReports) -> bool:
    """Whether `other` answers where this member's cluster has that id, and so is no copy."""
    urls = own.member(other.member_id).peer_urls
    is_there = any(heard.answers.get(url) == other for url in urls)
    return is_there and other.member_id not in running_members(own, heard)


def is_successor(own: MemberState, other: MemberState, heard: PeerReports) -> bool:
    """Whether the forced cluster of `other` has taken over from this member's cluster.

    A cluster that works is replaced only on purpose. If a link between them was down, the operator
    of `other` took it for lost by mistake, and it may have acknowledged writes since.
    """
    if not is_in_place(own, other, heard):
        return False
    members = [each for each in (own, *heard.answering) if each.identity == own.identity]
    works = any(each.leader or each.had_leader for each in members)
    has_worked_beside = any(other.identity in each.copies for each in members)
    return other.expels or not (works or has_worked_beside)


def running_members(own: MemberState, heard: PeerReports) -> set[int]:
    """The ids of this member, and of those of its cluster that answer."""
    return {each.member_id for each in (own, *heard.answering) if each.identity == own.identity}


def copies(own: MemberState, heard: PeerReports) -> set[str]:
    """The identities of the clusters, of those heard and its own, that are known to be copies.

    A cluster that has split from this one is a copy if this one works, or still has that member.
    """
    states = [own, *(each for _, each in heard.standings)]
    told = {identity for each in states for identity in each.copies}
    running = running_members(own, heard)
    later = [each for each in states if descends_from(each, own)]
    proven = {each.identity for each in later if own.leader or each.member_id in running}
    successors = {each.identity for each in later if is_successor(own, each, heard)}
    return (told & {each.identity for each in states} | proven) - successors


def has_majority_answered(own: MemberState, heard: PeerReports) -> bool:
    """Whether the other voters that answer are a majority without this member."""
    others = (running_members(own, heard) & own.voters) - {own.member_id}
    return 2 * len(others) > len(own.voters)


def is_twin(own: MemberState, other: MemberState) -> bool:
    """Whether `other` is a second process with this member's id, in a cluster of this identity."""
    is_same = (other.identity, other.member_id) == (own.identity, own.member_id)
    return is_same and bool(own.identity) and other.nonce != own.nonce


def is_clone(own: MemberState, other: MemberState) -> bool:
    """Whether `other` is a twin, or has a twin for this member: its log proves nothing here."""
    if not own.identity or other.identity != own.identity or knows_more(own, other):
        return False
    if (other.member_id, other.nonce) == (own.member_id, own.nonce):
        return False  # an earlier report of this process, which may list its former URLs
    if is_twin(own, other) and not knows_more(other, own):
        return True
    # A member that boots or has moved may instead be an old disk of the one at those URLs.
    there = other.member(own.member_id).peer_urls
    is_elsewhere = bool(there) and set(there).isdisjoint(own.itself.peer_urls)
    return is_elsewhere and own.has_served and not own.has_moved


def is_apart(own: MemberState, other: MemberState) -> bool:
    """Whether `other` does not speak for the member that has its id in this one's cluster."""
    is_foreign = bool(own.identity and other.identity) and own.identity != other.identity
    return is_foreign or is_twin(own, other) or is_clone(own, other)


# Strangers


def has_token(other: MemberState, token: str) -> bool:
    """Whether a member runs with this token, or its cluster was founded or restored with it."""
    is_founded = any(each.id == member_id(each.peer_urls, token) for each in other.members)
    return is_founded or (other.token or DEFAULT_TOKEN) == (token or DEFAULT_TOKEN)


def is_stranger(other: MemberState, token: str) -> bool:
    """Whether the user has given `other` one token, and this member a different one."""
    return {"", DEFAULT_TOKEN}.isdisjoint((token, other.token)) and not has_token(other, token)


def is_joinable(own: MemberState, other: MemberState) -> bool:
    """Whether another cluster is neither a stranger nor from the same data as this one."""
    return not (has_common_past(own, other) or is_stranger(other, own.token))
