"""The one rule for whether a member may start a cluster or lead one.

`decide` takes what a member has on disk and what it has heard from others. Its table, and what
cannot be known, are in docs/adr/0009-forming-a-cluster.md.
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
    is_successor,
    is_twin,
    knows_more,
    running_members,
)
from pykvd.cluster.autopilot.reports import MemberState, Newcomer, PeerReports
from pykvd.common.corruption import FORCE_ADVICE, OTHER_DATA
from pykvd.store.membership import Member, cluster_id, member_id

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

#: Seconds in which every running member with data calls the addresses of --join at least once.
LISTEN = 3.0

HAS_SEEN = "it has seen a cluster with data, and bootstraps no other"
BESIDE_MAJORITY = "another cluster lists this member, and has a majority"


class Empty(NamedTuple):
    """The disk of a member that has --join and no data."""

    newcomer: Newcomer
    expected: int
    token: str = ""
    accepted: tuple[BootstrapMember, ...] = ()
    """The value that it has accepted in a bootstrap, or that `is_chosen`."""
    is_chosen: bool = False
    remembered: str = ""
    """Why it must not bootstrap, from what it has heard at any time."""
    removed_from: str | None = None
    """The identity of the cluster that has removed it, if it has set its data aside for that."""


class Data(NamedTuple):
    """The disk of a member that has an id."""

    standing: MemberState
    last: tuple[int, int] = (0, 0)
    """Index and term of the end of its log."""
    is_blank: bool = False
    """Whether it is an initial member without any entry, as one that has lost its disk would be."""
    is_changing: bool = False
    """Whether its log has a change of the membership that it has not applied."""
    joins: bool = False
    """Whether it has --join."""
    is_fresh: bool = False
    """Whether it had no data when this process began."""
    remembered: str = ""
    """Why it must not run, from what it has heard before this start."""
    name: str = ""
    was_restored_alone: bool = False
    """Whether it began as a restored cluster of one, although its flags named others."""


class Bootstrapped(NamedTuple):
    """A new cluster that this member is an initial member of."""

    initial_members: tuple[BootstrapMember, ...]
    cluster_id: int


class Bootstrap(NamedTuple):
    """Start as a member of the `chosen` cluster, or else propose one to `voters`, by URL."""

    chosen: Bootstrapped | None
    voters: Mapping[str, Newcomer] = {}


class Join(NamedTuple):
    """Ask these running members, in turn, to add this one."""

    urls: Sequence[str]


class Added(NamedTuple):
    """Start as this member of the cluster of `witness`, to which `member add` has added it."""

    member: Member
    witness: MemberState


class Serve(NamedTuple):
    """Take part in full, and lead if elected."""


class Split(NamedTuple):
    """Serve under a new identity, because `clone` serves under the present one."""

    clone: MemberState


class Wait(NamedTuple):
    """Start no cluster and no election. A member with entries may follow and vote."""

    reason: str
    """Empty while too few members without data have answered."""
    successor: MemberState | None = None
    """A member of the cluster that may have replaced this one's."""
    with_other_data: tuple[MemberState, ...] = ()
    """The initial members whose stores differ from this member's."""


class Cause(Enum):
    """Why a member must not run on its disk."""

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
    """End. `witness` is the member that knows better, and has this one as `member`."""

    cause: Cause
    member: Member
    witness: MemberState


Decision = Bootstrap | Join | Added | Serve | Split | Wait | Stop

LISTENING = Wait("listening for members that have data")


def decide(disk: Empty | Data, heard: PeerReports) -> Decision:
    """What a member with this disk does next."""
    if isinstance(disk, Empty):
        return _without_data(disk, heard)
    own = disk.standing
    same_id = [each for _, each in heard.standings if each.cluster_id == own.cluster_id]
    decision: Decision
    if disk.is_blank:
        decision = _blank(disk, heard, same_id)
    else:
        decision = _strictest(
            *_beside_forced(own, heard),
            *_beside_clones(own, heard),
            _with_entries(disk, [each for each in same_id if not is_clone(own, each)]),
            # It has met an equal member first, but their cluster has not begun yet.
            _beside_other_data(own, heard) or Serve(),
        )
    if disk.was_restored_alone and len(own.members) == 1 and not own.removed:
        predecessor = _in_working_cluster(disk, heard)
        # A cluster that has never seen it run is a new one, without the data.
        if predecessor and predecessor[0].started:
            return Stop(Cause.RESTORED, *predecessor)
    if disk.remembered and not isinstance(decision, Stop):
        return Stop(Cause.REMEMBERED, own.itself, own)
    # Its twins from the same restore may be starting too.
    has_others = disk.joins or (disk.is_blank and disk.was_restored_alone)
    must_listen = has_others and not disk.is_fresh and heard.seconds < LISTEN
    return LISTENING if must_listen and isinstance(decision, Serve | Split) else decision


def _strictest(*decisions: Decision) -> Decision:
    return min(decisions, key=lambda each: (Stop, Wait, Split, Serve).index(type(each)))


# Without data


def _without_data(disk: Empty, heard: PeerReports) -> Decision:
    own = disk.newcomer.member
    accepted = cluster_of(disk.accepted, own, disk.token)
    # If that cluster runs, the "chosen" message was lost.
    cluster_ids = {each.cluster_id for _, each in heard.standings}
    if accepted and (disk.is_chosen or accepted.cluster_id in cluster_ids):
        return Bootstrap(accepted)
    if running := [pair for pair in heard.standings if _may_join(disk, pair[1])]:
        return _as_awaited(disk, [each for _, each in running]) or _joining(disk, running)
    if any(is_stranger(e, disk.token) and e.member_at(own.urls) for e in heard.answering):
        return Wait(f"a cluster lists this member, but {OTHER_TOKEN}")
    return _kept_out(disk, heard) or _held_back(disk, heard) or _founding(disk, heard)


def _may_join(disk: Empty, other: MemberState) -> bool:
    if is_stranger(other, disk.token):
        return False
    if not disk.removed_from or other.identity in ("", disk.removed_from):
        return True
    # A removed member may wait for months, and at some moment hear only another cluster.
    may_be_successor = disk.removed_from in other.former or has_token(other, disk.token)
    return may_be_successor and other.identity not in other.copies


def _kept_out(disk: Empty, heard: PeerReports) -> Wait | None:
    """Say so if only its removal keeps this member from joining a cluster that it hears."""
    for _, other in heard.standings:
        if not is_stranger(other, disk.token):
            return Wait(
                f"this member was removed, and hears only another cluster: {other.describe()}. "
                "To join that cluster, delete member*/was-removed in --data-dir, and restart"
            )
    return None


def _as_awaited(disk: Empty, running: list[MemberState]) -> Bootstrap | None:
    # A member without entries cannot tell that its cluster has seen this one run.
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
    # The leader checks this too, unless it runs a release before 0.11.0.
    for each in newest.members if disk.removed_from is not None else ():
        if reason := displaces(own, each.id, each.name, each.peer_urls):
            return Wait(reason)
    return Join(list(cluster))


def _one_cluster(running: list[tuple[str, MemberState]], token: str) -> dict[str, MemberState]:
    """The members to ask, by URL. A refusal or an election there must not lead to another one."""
    known_copies = {identity for _, each in running for identity in each.copies}
    # After a cut link has returned, a working cluster takes a moment to note a forced one.
    working = [each for _, each in running if each.leader]
    for _, each in running:
        if not each.expels and any(descends_from(each, original) for original in working):
            known_copies.add(each.identity)

    def rank(pair: tuple[str, MemberState]) -> tuple[bool, ...]:
        _, each = pair
        return not has_token(each, token), each.identity in known_copies, not each.leader

    ranked = sorted(running, key=rank)
    return {url: each for url, each in ranked if not is_another_cluster(ranked[0][1], each)}


def _second_voter(lone: MemberState) -> Member | None:
    """The voter that a lone member has added and waits for. No leader can replace that id.

    Taking it is safe even after a lost disk: of two voters, each has all that is committed.
    """
    others = [lone.member(each) for each in lone.voters - {lone.member_id}]
    is_waiting = lone.itself.started and len(lone.voters) == 2 and len(others) == 1
    return others[0] if is_waiting and not others[0].started else None


def _held_back(disk: Empty, heard: PeerReports) -> Wait | None:
    if not disk.expected:
        return Wait("")
    if disk.remembered:
        return Wait(disk.remembered)
    for url, each in heard.answers.items():
        if isinstance(each, Newcomer) and each.has_seen_cluster:
            return Wait(f"{url}: {HAS_SEEN}")
    return None


def _founding(disk: Empty, heard: PeerReports) -> Decision:
    voters = _acceptors(heard, disk.expected)
    if len(voters) < disk.expected:
        return Wait("")
    if len({each.member.name for each in voters.values()}) < len(voters):
        return Wait("several members without data have the same --name")
    if all(each.nonce != disk.newcomer.nonce for each in voters.values()):
        return Wait("no address of --join is this member, so others must bootstrap the cluster")
    return LISTENING if heard.seconds < LISTEN else Bootstrap(None, voters)


def _acceptors(heard: PeerReports, expected: int) -> dict[str, Newcomer]:
    newcomers = {url: each for url, each in heard.answers.items() if isinstance(each, Newcomer)}
    # A member with several addresses takes one place.
    first = {each.nonce: url for url, each in reversed(newcomers.items())}
    places = [url for url in heard.answers if url not in newcomers or url in first.values()]
    return {url: newcomers[url] for url in places[: electorate(expected)] if url in newcomers}


def cluster_of(
    value: tuple[BootstrapMember, ...], own: BootstrapMember, token: str
) -> Bootstrapped | None:
    """The cluster that a Paxos value stands for, if `own` is an initial member of it."""
    initial_members, number = split_value(value)
    if own not in initial_members:
        return None
    ids = (member_id(each.urls, token) for each in initial_members)
    return Bootstrapped(initial_members, number or cluster_id(ids))


def _awaited(own: BootstrapMember, running: MemberState, token: str) -> tuple[BootstrapMember, ...]:
    """The initial members of a new cluster that waits for this member; else empty.

    An initial member that missed both the ballot and the "chosen" message has no other way to
    learn of the cluster: without it there may be no majority to add it.
    """
    members = running.members
    if any(each.id != member_id(each.peer_urls, token) for each in members):
        return ()
    unnamed = (BootstrapMember(each.peer_urls[0], each.peer_urls) for each in members)
    named = tuple(own if each.urls == own.urls else each for each in unnamed)
    return named if own in named else ()


# With data


def _blank(disk: Data, heard: PeerReports, same_id: list[MemberState]) -> Decision:
    """A member that lost its disk must not vote again, and only the others can tell that it did."""
    own = disk.standing.itself
    if decision := _among_duplicates(disk, same_id):
        return decision
    predecessor = None if disk.is_fresh else _in_working_cluster(disk, heard)
    if predecessor and len(disk.standing.members) == 1:
        return Stop(Cause.RESTORED, *predecessor)
    for other in same_id:
        for each in other.members:
            # Without --join its successor has its URLs, and would be started with these flags.
            replaces = not disk.joins and sorted(each.peer_urls) == sorted(own.peer_urls)
            if each.started and (each.id == own.id or replaces):
                return Stop(Cause.FORGOTTEN, each, other)
    for other in same_id:
        if all(each.id != own.id for each in other.members):
            return Stop(Cause.REMOVED, own, other)
    if wait := _beside_other_data(disk.standing, heard):
        return wait
    ids = {own.id, *(each.member_id for each in same_id)}
    # Releases before 0.4.0 do not tell their member's id. A member of another cluster is no
    # witness: with its answer, two members could both begin without comparing their data.
    urls = {url for url, each in heard.standings if each in same_id}
    members = disk.standing.members
    if predecessor and 2 * len(ids) <= len(members):
        return Wait(BESIDE_MAJORITY)
    answered = sum(each.id in ids or not urls.isdisjoint(each.peer_urls) for each in members)
    if 2 * answered <= len(members):
        return Wait("waiting for other members before voting")
    return Serve()


def _beside_other_data(own: MemberState, heard: PeerReports) -> Wait | None:
    """Raft would keep the difference for ever, and a majority without data would win."""
    differing = {each.urls: each for _, each in heard.standings if began_with_other_data(own, each)}
    if own.has_data or not differing:
        return None
    places = {"this member": own} | {", ".join(urls): each for urls, each in differing.items()}
    texts = [
        f"{place} with {each.initial_data.describe()}"
        for place, each in places.items()
        if each.initial_data
    ]
    return Wait(f"{OTHER_DATA}: {'; '.join(texts)}", with_other_data=tuple(differing.values()))


def _in_working_cluster(disk: Data, heard: PeerReports) -> tuple[Member, MemberState] | None:
    """The entry for this member in another cluster that has a majority, and a witness."""
    own = disk.standing
    here = set(dict(own.addresses).get(own.member_id, ()))
    others = [each for _, each in heard.standings if each.cluster_id != own.cluster_id]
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
    """Of directories restored as the same lone member, one runs: the first, or the lowest URL."""
    own = disk.standing
    if len(own.members) > 1:
        return None
    here = dict(own.addresses).get(own.member_id, ())
    decision = None
    for other in same_id:
        there = dict(other.addresses).get(own.member_id, here)
        is_elsewhere = other.member_id == own.member_id and there != here
        known = other.member(own.member_id)
        # The others know the twin by its name, also while it is down.
        if known.started and (is_elsewhere or disk.name not in ("", known.name)):
            return Stop(Cause.DUPLICATE, known, other)
        if is_elsewhere and there < here:
            decision = Wait(f"{', '.join(there)} was restored as the same member")
    return decision


def _with_entries(disk: Data, same_id: list[MemberState]) -> Decision:
    own = disk.standing
    (last_index, last_term) = disk.last
    is_alone = own.voters == {own.member_id} and not disk.is_changing
    decision: Decision = Serve()
    for other in same_id:
        if _has_removed(other, own):
            return Stop(Cause.REMOVED, own.itself, other)
        if not other.identity or own.identity not in ("", other.identity):
            continue
        # In one history, whatever is committed is in the log of every member that can be elected.
        index, term = other.applied
        lacks_entry = (index > last_index or term > last_term) and not knows_more(own, other)
        lacks_change = knows_more(other, own) and not disk.is_changing
        if is_alone and (lacks_entry or lacks_change):
            return Stop(Cause.OLD_COPY, own.itself, other)
        if (lacks_entry or lacks_change) and not is_another_cluster(own, other):
            decision = Wait(f"member {other.member_id:x} has entries that this member lacks")
    return decision


def _has_removed(other: MemberState, own: MemberState) -> bool:
    if own.member_id not in other.removed:
        return False
    if own.member_id in own.removed and own.leader == own.member_id:
        return False  # it leads until a majority knows that
    return not (own.identity and other.identity) or own.identity == other.identity


def _beside_forced(own: MemberState, heard: PeerReports) -> Iterator[Decision]:
    """A recovery and its rehearsal on a clone both say that they have removed this member."""
    for _, other in heard.standings:
        if not descends_from(other, own) or own.member_id not in other.removed:
            continue
        if is_successor(own, other, heard):
            yield Stop(Cause.REMOVED, own.itself, other)
        elif is_in_place(own, other, heard) or _goes_on_beside(own, other, heard):
            yield Serve()
        elif other in heard.answering and heard.seconds >= LISTEN and _has_names(own, other, heard):
            yield Stop(Cause.REMOVED, own.itself, other)
        else:
            yield Wait(f"{other.describe()} may have replaced this member's cluster", other)


def _goes_on_beside(own: MemberState, other: MemberState, heard: PeerReports) -> bool:
    has_quorum = 2 * len(running_members(own, heard) & own.voters) > len(own.voters)
    is_electing = own.has_served and has_quorum
    return is_electing or other.identity in copies(own, heard) or knows_more(own, other)


def _has_names(own: MemberState, other: MemberState, heard: PeerReports) -> bool:
    """Whether the members that both know have the same names in both clusters.

    Every report of that cluster counts: a clone has its original's name for a moment.
    """
    reports = (each for _, each in heard.standings if each.identity == other.identity)
    members = (member for report in reports for member in report.members)
    return all(own.member(each.id).name in ("", each.name) for each in members)


def _beside_clones(own: MemberState, heard: PeerReports) -> Iterator[Decision]:
    """One id has one process in a cluster. Two lone ones become two clusters."""
    if len(own.members) == 1:
        for _, other in heard.standings:
            is_original = (own.has_moved, own.nonce) < (other.has_moved, other.nonce)
            if is_clone(own, other) and (knows_more(other, own) or not is_original):
                yield Split(other)
    # A clone of the only voter elects itself, so its leader proves nothing to the original.
    elif not own.leader and (own.has_moved or len(own.voters) > 1):
        for other in heard.answering:
            if is_twin(own, other) and other.leader and not knows_more(own, other):
                yield Stop(Cause.CLONE, own.itself, other)
