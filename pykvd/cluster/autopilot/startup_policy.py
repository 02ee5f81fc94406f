"""Decides whether a starting member may bootstrap, join or lead a cluster, or must wait or stop.

`decide` takes what a member has on disk and the reports of other processes. `relations` defines
twin, clone, copy, successor and stranger. A *blank* member is an initial member whose log has no
entry yet. The table of decisions, and what cannot be known, are in
docs/adr/0009-forming-a-cluster.md.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot.bootstrap import BootstrapMember, electorate, split_value
from pykvd.cluster.autopilot.changes import displaces
from pykvd.cluster.autopilot.relations import (
    OTHER_TOKEN,
    began_with_other_data,
    copies,
    descends_from,
    has_token,
    is_another_cluster,
    is_clone,
    is_in_place,
    is_stranger,
    is_twin,
    knows_more,
    running_members,
)
from pykvd.cluster.autopilot.reports import MemberState, Newcomer, PeerReports
from pykvd.common.corruption import FORCE_ADVICE, OTHER_DATA
from pykvd.common.files import layout
from pykvd.store.membership import Member, cluster_id, member_id

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

#: Seconds that a member listens before it bootstraps or campaigns. In that time every running
#: member with data calls the addresses of --join at least once.
LISTEN = 3.0

HAS_SEEN = "it has seen a cluster with data, and bootstraps no other"
BESIDE_MAJORITY = "another cluster lists this member, and has a majority"


class Empty(NamedTuple):
    """What a member with --join and no data knows of itself when it decides how to start."""

    newcomer: Newcomer
    expected: int
    token: str = ""
    accepted: tuple[BootstrapMember, ...] = ()
    """The initial members that this member has accepted in a bootstrap, or knows to be chosen."""
    is_chosen: bool = False
    remembered: str = ""
    """Why this member must not bootstrap, such as a cluster that it once met; else empty."""
    removed_from: str | None = None
    """The identity of the cluster that removed this member, which then set its data aside."""


class Data(NamedTuple):
    """What a member with an id and a log knows of itself when it decides how to start."""

    state: MemberState
    last: tuple[int, int] = (0, 0)
    """Index and term of the last entry in the member's log."""
    is_blank: bool = False
    """Whether this is an initial member without any entry; so is a member that lost its disk."""
    is_changing: bool = False
    """Whether the member's log has a membership change that is not applied yet."""
    joins: bool = False
    """Whether the member was started with --join."""
    is_fresh: bool = False
    """Whether the member had no data when this process began."""
    remembered: str = ""
    """Why an earlier start found that the member must not run; else empty."""
    name: str = ""
    was_restored_alone: bool = False
    """Whether the member was restored as a cluster of one, although its flags named others."""


class Bootstrapped(NamedTuple):
    """The initial members and the id of a newly agreed cluster that includes this member."""

    initial_members: tuple[BootstrapMember, ...]
    cluster_id: int


class Bootstrap(NamedTuple):
    """Decision: start in the new cluster `chosen`, or if there is none, propose one by Paxos."""

    chosen: Bootstrapped | None
    voters: Mapping[str, Newcomer] = {}


class Join(NamedTuple):
    """Decision: ask the running members at these URLs, one after another, to add this member."""

    urls: Sequence[str]


class Added(NamedTuple):
    """Decision: start as `member`, which a running cluster already lists after `member add`."""

    member: Member
    witness: MemberState


class Serve(NamedTuple):
    """Decision: take part in the cluster in full, and lead if elected."""


class Split(NamedTuple):
    """Decision: serve under a new random cluster identity, as a clone of this member runs too."""

    clone: MemberState


class Wait(NamedTuple):
    """Decision: start no cluster and no election. A member with entries may follow and vote."""

    reason: str
    """Why the member waits; empty while too few members without data have responded."""
    successor: MemberState | None = None
    """A member of the cluster that may have replaced this member's cluster."""
    with_other_data: tuple[MemberState, ...] = ()
    """The initial members whose stores differ from this member's."""


class StopCause(Enum):
    """The reason why a member must stop instead of running on its present data directory."""

    REMOVED = "was removed from its cluster"
    FORGOTTEN = (
        "has already been bootstrapped, but its data are gone, or --data-dir is wrong or not "
        "mounted"
    )
    DUPLICATE = "already runs at another address: both were restored as the same member"
    RESTORED = "was restored alone, but its cluster still has a majority"
    OLD_COPY = "has an old copy of its data, from when it was the only voter"
    CLONE = "already runs in its cluster, and this directory is a copy of its data"
    REMEMBERED = "has been refused before"


class Stop(NamedTuple):
    """Decision: end the process, because the report of `witness` shows that it must not run.

    `member` is this member's entry, as the witness or this member lists it.
    """

    cause: StopCause
    member: Member
    witness: MemberState


Decision = Bootstrap | Join | Added | Serve | Split | Wait | Stop

LISTENING = Wait("listening for members that have data")


def decide(disk: Empty | Data, reports: PeerReports) -> Decision:
    """Return what a member does next, given its disk and the reports of other processes."""
    if isinstance(disk, Empty):
        return _without_data(disk, reports)
    own = disk.state
    same_id = [each for _, each in reports.states if each.cluster_id == own.cluster_id]
    decision: Decision
    if disk.is_blank:
        decision = _blank(disk, reports, same_id)
    else:
        decision = _strictest(
            *_beside_forced(own, reports),
            *_beside_clones(own, reports),
            _with_entries(disk, [each for each in same_id if not is_clone(own, each)]),
            # Wait if a founding member began with different data and the cluster has not served
            # clients yet. Do so even if this member's log has entries: they may have come from
            # another peer, whose data are equal.
            _beside_other_data(own, reports) or Serve(),
        )
    if disk.was_restored_alone and len(own.members) == 1 and not own.removed:
        predecessor = _in_working_cluster(disk, reports)
        # This member was restored alone, and another running cluster lists it. Stop only if it has
        # run in that cluster before. Otherwise that cluster is a new one, which lacks the restored
        # data.
        if predecessor and predecessor[0].started:
            return Stop(StopCause.RESTORED, *predecessor)
    if disk.remembered and not isinstance(decision, Stop):
        return Stop(StopCause.REMEMBERED, own.itself, own)
    # A lone restored member listens too: another directory that was restored from the same backup,
    # as the same member, may be starting at this moment.
    has_others = disk.joins or (disk.is_blank and disk.was_restored_alone)
    must_listen = has_others and not disk.is_fresh and reports.seconds < LISTEN
    return LISTENING if must_listen and isinstance(decision, Serve | Split) else decision


def _strictest(*decisions: Decision) -> Decision:
    return min(decisions, key=lambda each: (Stop, Wait, Split, Serve).index(type(each)))


# The functions below decide how a member without data starts.


def _without_data(disk: Empty, reports: PeerReports) -> Decision:
    own = disk.newcomer.member
    accepted = cluster_of(disk.accepted, own, disk.token)
    # Start with the accepted Paxos proposal of initial members if it is known to be chosen, or if
    # that cluster already runs: then only the message that it was chosen was lost.
    cluster_ids = {each.cluster_id for _, each in reports.states}
    if accepted and (disk.is_chosen or accepted.cluster_id in cluster_ids):
        return Bootstrap(accepted)
    if running := [pair for pair in reports.states if _may_join(disk, pair[1])]:
        return _as_awaited(disk, [each for _, each in running]) or _joining(disk, running)
    if any(is_stranger(e, disk.token) and e.member_at(own.urls) for e in reports.responding):
        return Wait(f"a cluster lists this member, but {OTHER_TOKEN}")
    return _kept_out(disk, reports) or _held_back(disk, reports) or _founding(disk, reports)


def _may_join(disk: Empty, other: MemberState) -> bool:
    if is_stranger(other, disk.token):
        return False
    if not disk.removed_from or other.identity in ("", disk.removed_from):
        return True
    # A removed member may try to rejoin for months, and may at some moment reach only an unrelated
    # cluster or a clone. So it joins only a cluster that can be the successor of the one that
    # removed it.
    may_be_successor = disk.removed_from in other.former or has_token(other, disk.token)
    return may_be_successor and other.identity not in other.copies


def _kept_out(disk: Empty, reports: PeerReports) -> Wait | None:
    """Return a Wait if this member was removed, and hears only a cluster that it must not join."""
    for _, other in reports.states:
        if not is_stranger(other, disk.token):
            return Wait(
                f"this member was removed, and hears only another cluster: {other.describe()}. "
                f"To join that cluster, delete member*/{layout.WAS_REMOVED} in --data-dir, "
                "and restart"
            )
    return None


def _as_awaited(disk: Empty, running: list[MemberState]) -> Bootstrap | None:
    # A new cluster that lists this empty member may be waiting for it. Start as that initial member
    # only if no member with data is known, because members with empty logs cannot tell whether this
    # member has run before.
    if disk.remembered or any(each.has_data for each in running):
        return None
    for each in running:
        if initial_members := _awaited(disk.newcomer.member, each, disk.token):
            return Bootstrap(Bootstrapped(initial_members, each.cluster_id))
    return None


def _joining(disk: Empty, running: list[tuple[str, MemberState]]) -> Decision:
    own = disk.newcomer.member
    cluster = _one_cluster(running, disk.token)
    newest = max(cluster.values(), key=lambda each: each.applied)
    if added := _second_voter(newest):
        if added == newest.member_at(own.urls):
            return Added(added, newest)
        return Wait(
            f"the cluster has no majority until the member that was added as "
            f"{','.join(added.peer_urls)} runs, with that --initial-advertise-peer-urls"
        )
    was_restored = newest.initial_data is not None and not newest.initial_data.is_empty
    if was_restored and not newest.has_data and newest.member_at(own.urls):
        return Wait(
            f"{newest.describe()} was restored with this member in --initial-cluster: restore the "
            f"same backup here with the same flags. Without a backup, go to that member, "
            f"{FORCE_ADVICE}"
        )
    # A removed member must not displace the member that took its name or address. The leader checks
    # that too.
    for each in newest.members if disk.removed_from is not None else ():
        if reason := displaces(own, each.id, each.name, each.peer_urls):
            return Wait(reason)
    return Join(list(cluster))


def _one_cluster(running: list[tuple[str, MemberState]], token: str) -> dict[str, MemberState]:
    """Choose one cluster to join among those that respond, and return its members by URL.

    A refusal or an election in the chosen cluster must not make this member join another one.
    """
    known_copies = {identity for _, each in running for identity in each.copies}
    # Treat a cluster that --force-new-cluster split from a still working cluster as a copy, which
    # should not be joined. The working cluster reports that too, but only a moment after a network
    # partition has healed.
    working = [each for _, each in running if each.leader]
    for _, each in running:
        if any(descends_from(each, original) for original in working):
            known_copies.add(each.identity)

    def rank(pair: tuple[str, MemberState]) -> tuple[bool, ...]:
        _, each = pair
        return not has_token(each, token), each.identity in known_copies, not each.leader

    ranked = sorted(running, key=rank)
    return {url: each for url, each in ranked if not is_another_cluster(ranked[0][1], each)}


def _second_voter(lone: MemberState) -> Member | None:
    """Return the second voter that a lone member has added and waits for, or None.

    Without that voter there is no leader that could replace its id. Taking the id is safe even
    after a lost disk: of two voters, each has all that is committed.
    """
    others = [lone.member(each) for each in lone.voters - {lone.member_id}]
    is_waiting = lone.itself.started and len(lone.voters) == 2 and len(others) == 1
    return others[0] if is_waiting and not others[0].started else None


def _held_back(disk: Empty, reports: PeerReports) -> Wait | None:
    if not disk.expected:
        return Wait("")
    if disk.remembered:
        return Wait(disk.remembered)
    for url, each in reports.responses.items():
        if isinstance(each, Newcomer) and each.has_seen_cluster:
            return Wait(f"{url}: {HAS_SEEN}")
    return None


def _founding(disk: Empty, reports: PeerReports) -> Decision:
    voters = _acceptors(reports, disk.expected)
    if len(voters) < disk.expected:
        return Wait("")
    if len({each.member.name for each in voters.values()}) < len(voters):
        return Wait("several members without data have the same --name")
    if all(each.nonce != disk.newcomer.nonce for each in voters.values()):
        return Wait("no address of --join is this member, so others must bootstrap the cluster")
    return LISTENING if reports.seconds < LISTEN else Bootstrap(None, voters)


def _acceptors(reports: PeerReports, expected: int) -> dict[str, Newcomer]:
    newcomers = {url: each for url, each in reports.responses.items() if isinstance(each, Newcomer)}
    # A member that responds at several addresses counts as one acceptor, at its first address.
    first = {each.nonce: url for url, each in reversed(newcomers.items())}
    places = [url for url in reports.responses if url not in newcomers or url in first.values()]
    return {url: newcomers[url] for url in places[: electorate(expected)] if url in newcomers}


def cluster_of(
    value: tuple[BootstrapMember, ...], own: BootstrapMember, token: str
) -> Bootstrapped | None:
    """Return the cluster that a Paxos value describes; None unless `own` is a member of it."""
    initial_members, number = split_value(value)
    if own not in initial_members:
        return None
    ids = (member_id(each.urls, token) for each in initial_members)
    return Bootstrapped(initial_members, number or cluster_id(ids))


def _awaited(own: BootstrapMember, running: MemberState, token: str) -> tuple[BootstrapMember, ...]:
    """Return the initial members of a new cluster that waits for this member; else empty.

    An initial member that missed both the ballot and the "chosen" message has no other way to learn
    of the cluster: without that member there may be no majority to add it.
    """
    members = running.members
    if any(each.id != member_id(each.peer_urls, token) for each in members):
        return ()
    unnamed = (BootstrapMember(each.peer_urls[0], each.peer_urls) for each in members)
    named = tuple(own if each.urls == own.urls else each for each in unnamed)
    return named if own in named else ()


# The functions below decide how a member with data starts.


def _blank(disk: Data, reports: PeerReports, same_id: list[MemberState]) -> Decision:
    """Decide for an initial member whose log is empty: it may be new, or have lost its disk.

    A member that lost its disk must not vote again, and only the other members can tell that.
    """
    own = disk.state.itself
    if decision := _among_duplicates(disk, same_id):
        return decision
    predecessor = None if disk.is_fresh else _in_working_cluster(disk, reports)
    if predecessor and len(disk.state.members) == 1:
        return Stop(StopCause.RESTORED, *predecessor)
    for other in same_id:
        for each in other.members:
            # This member's log is empty. Stop if the cluster has seen it run before. Without
            # --join, also stop if a member with another id has run at its URLs: that member
            # replaced this one, and has now lost its data too.
            replaces = not disk.joins and sorted(each.peer_urls) == sorted(own.peer_urls)
            if each.started and (each.id == own.id or replaces):
                return Stop(StopCause.FORGOTTEN, each, other)
    for other in same_id:
        if all(each.id != own.id for each in other.members):
            return Stop(StopCause.REMOVED, own, other)
    if wait := _beside_other_data(disk.state, reports):
        return wait
    ids = {own.id, *(each.member_id for each in same_id)}
    # Count no member of another cluster: otherwise two members could each count a majority, and
    # start without having compared their initial data.
    members = disk.state.members
    if predecessor and 2 * len(ids) <= len(members):
        return Wait(BESIDE_MAJORITY)
    responded = sum(each.id in ids for each in members)
    if 2 * responded <= len(members):
        return Wait("waiting for other members before voting")
    return Serve()


def _beside_other_data(own: MemberState, reports: PeerReports) -> Wait | None:
    """Return a Wait if another initial member began with a different store than this member.

    Raft would keep the difference for ever, and a majority without data would win.
    """
    differing = {each.urls: each for _, each in reports.states if began_with_other_data(own, each)}
    if own.has_data or not differing:
        return None
    places = {"this member": own} | {", ".join(urls): each for urls, each in differing.items()}
    texts = [
        f"{place} with {each.initial_data.describe()}"
        for place, each in places.items()
        if each.initial_data
    ]
    return Wait(f"{OTHER_DATA}: {'; '.join(texts)}", with_other_data=tuple(differing.values()))


def _in_working_cluster(disk: Data, reports: PeerReports) -> tuple[Member, MemberState] | None:
    """Find another cluster that has a majority and lists this member by name or URL.

    Returns that cluster's entry for this member and the report that shows it, or None.
    """
    own = disk.state
    here = set(dict(own.addresses).get(own.member_id, ()))
    others = [each for _, each in reports.states if each.cluster_id != own.cluster_id]
    for other in others:
        voters = other.voters
        name = "" if is_stranger(other, own.token) else disk.name
        running = {each.member_id for each in others if each.cluster_id == other.cluster_id}
        if other.has_data and (other.leader or 2 * len(voters & running) > len(voters)):
            for each in other.members:
                is_own = here & set(each.peer_urls) or (name and each.name == name)
                if is_own and each.id not in running:
                    return each, other
    return None


def _among_duplicates(disk: Data, same_id: list[MemberState]) -> Decision | None:
    """Return a Stop or Wait if two data directories were restored as the same single member.

    Only one of the directories may run: the first to start, or the one with the lowest URL.
    """
    own = disk.state
    if len(own.members) > 1:
        return None
    here = dict(own.addresses).get(own.member_id, ())
    decision = None
    for other in same_id:
        there = dict(other.addresses).get(own.member_id, here)
        is_elsewhere = other.member_id == own.member_id and there != here
        known = other.member(own.member_id)
        # Stop if the cluster knows this member's id under another address or name: another
        # directory was restored as the same member. The name shows that even while the duplicate is
        # down.
        if known.started and (is_elsewhere or disk.name not in ("", known.name)):
            return Stop(StopCause.DUPLICATE, known, other)
        if is_elsewhere and there < here:
            decision = Wait(f"{', '.join(there)} was restored as the same member")
    return decision


def _with_entries(disk: Data, same_id: list[MemberState]) -> Decision:
    own = disk.state
    (last_index, last_term) = disk.last
    is_alone = own.voters == {own.member_id} and not disk.is_changing
    decision: Decision = Serve()
    for other in same_id:
        if _has_removed(other, own):
            return Stop(StopCause.REMOVED, own.itself, other)
        if not other.identity or own.identity not in ("", other.identity):
            continue
        # Within one cluster, every committed entry is in the log of every member that can be
        # elected. A lone voter that lacks such an entry therefore runs on an old copy of its disk.
        index, term = other.applied
        lacks_entry = (index > last_index or term > last_term) and not knows_more(own, other)
        lacks_change = knows_more(other, own) and not disk.is_changing
        if is_alone and (lacks_entry or lacks_change):
            return Stop(StopCause.OLD_COPY, own.itself, other)
        if (lacks_entry or lacks_change) and not is_another_cluster(own, other):
            decision = Wait(f"member {other.member_id:x} has entries that this member lacks")
    return decision


def _has_removed(other: MemberState, own: MemberState) -> bool:
    if own.member_id not in other.removed:
        return False
    if own.member_id in own.removed and own.leader == own.member_id:
        # A removed leader goes on leading until a majority knows of its removal.
        return False
    return not (own.identity and other.identity) or own.identity == other.identity


def _beside_forced(own: MemberState, reports: PeerReports) -> Iterator[Decision]:
    """Yield a decision for each cluster that removed this member by --force-new-cluster.

    A real recovery and its rehearsal on a clone both report that, but only a recovery ends this
    member.
    """
    for _, other in reports.states:
        if not descends_from(other, own) or own.member_id not in other.removed:
            continue
        if is_in_place(own, other, reports):
            yield Stop(StopCause.REMOVED, own.itself, other)
        elif _goes_on_beside(own, other, reports):
            yield Serve()
        elif (
            other in reports.responding
            and reports.seconds >= LISTEN
            # Until it has a leader, a clone cannot replace the name of its original.
            and other.leader
            and _has_names(own, other, reports)
        ):
            yield Stop(StopCause.REMOVED, own.itself, other)
        else:
            yield Wait(f"{other.describe()} may have replaced this member's cluster", other)


def _goes_on_beside(own: MemberState, other: MemberState, reports: PeerReports) -> bool:
    has_quorum = 2 * len(running_members(own, reports) & own.voters) > len(own.voters)
    works = bool(own.leader) or (own.has_served and has_quorum)
    return works or other.identity in copies(own, reports) or knows_more(own, other)


def _has_names(own: MemberState, other: MemberState, reports: PeerReports) -> bool:
    """Return whether the members that two clusters both list have the same names in both.

    Every report of the other cluster counts: a clone has its original's name for a moment.
    """
    states = (each for _, each in reports.states if each.identity == other.identity)
    members = (member for state in states for member in state.members)
    return all(own.member(each.id).name in ("", each.name) for each in members)


def _beside_clones(own: MemberState, reports: PeerReports) -> Iterator[Decision]:
    """Yield a decision for each clone, so that only one process runs under a member id.

    Two lone members become two clusters. In a larger cluster the process without a leader stops.
    """
    if len(own.members) == 1:
        for _, other in reports.states:
            is_original = (own.has_moved, own.nonce) < (other.has_moved, other.nonce)
            if is_clone(own, other) and (knows_more(other, own) or not is_original):
                yield Split(other)
    # Stop in favour of a clone that has a leader, unless this member is the only voter and still at
    # its original address. A clone of the only voter always elects itself, so its leader proves
    # nothing.
    elif not own.leader and (own.has_moved or len(own.voters) > 1):
        for other in reports.responding:
            if is_twin(own, other) and other.leader and not knows_more(own, other):
                yield Stop(StopCause.CLONE, own.itself, other)
