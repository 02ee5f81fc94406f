"""The one rule for whether a member may start a cluster or lead one.

`decide` takes what a member has on disk and what it has heard from others. Its table, and what
cannot be known, are in docs/adr/0009-forming-a-cluster.md.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.autopilot.bootstrap import BootstrapMember, electorate, split_value
from pykvd.store.membership import Member, cluster_id, member_id

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

#: Seconds in which every running member with data calls the addresses of --join at least once.
LISTEN = 3.0

HAS_SEEN = "it has seen a cluster with data, and bootstraps no other"
BESIDE_MAJORITY = "another cluster lists this member, and has a majority"


class Newcomer(NamedTuple):
    """What a member without data says of itself."""

    member: BootstrapMember
    nonce: str
    has_seen_cluster: bool = False
    is_old: bool = False
    """Whether it runs 0.2.0, which derives the cluster's id from the initial members' URLs."""


class MemberState(NamedTuple):
    """What a member with data says of itself. Releases before 0.4.0 tell the first three only."""

    cluster_id: int
    members: tuple[Member, ...]
    addresses: tuple[tuple[int, tuple[str, ...]], ...] = ()
    """The URLs at which members are now, by id."""
    member_id: int = 0
    identity: str = ""
    former: tuple[str, ...] = ()
    """The identities that its cluster had before --force-new-cluster."""
    removed: frozenset[int] = frozenset()
    applied: tuple[int, int] = (0, 0)
    """Index and term of the last entry that it has applied, which is committed."""
    leader: int = 0

    @property
    def has_data(self) -> bool:
        """Whether its cluster may have acknowledged a write."""
        return bool(self.identity) or any(each.started for each in self.members)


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


class PeerReports(NamedTuple):
    """What a member knows of the others."""

    answers: Mapping[str, Newcomer | MemberState | None]
    """The last answers by URL, those of --join in its order; None for silence."""
    others: Mapping[str, MemberState] = {}
    """Members that have called, or have answered before."""
    seconds: float = 0.0
    """For how long the others could call it."""

    @property
    def standings(self) -> list[tuple[str, MemberState]]:
        """All members with data, by URL."""
        pairs = (*self.answers.items(), *self.others.items())
        return [(url, each) for url, each in pairs if isinstance(each, MemberState)]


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


class Serve(NamedTuple):
    """Take part in full, and lead if elected."""


class Wait(NamedTuple):
    """Start no cluster and no election. A member with entries may follow and vote."""

    reason: str
    """Empty while too few members without data have answered."""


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
    REMEMBERED = "has been refused before"


class Stop(NamedTuple):
    """End. `witness` is the member that knows better, and has this one as `member`."""

    cause: Cause
    member: Member
    witness: MemberState


Decision = Bootstrap | Join | Serve | Wait | Stop

LISTENING = Wait("listening for members that have data")


def decide(disk: Empty | Data, heard: PeerReports) -> Decision:
    """What a member with this disk does next."""
    if isinstance(disk, Empty):
        return _without_data(disk, heard)
    own = disk.standing
    same_id = [each for _, each in heard.standings if each.cluster_id == own.cluster_id]
    decision = _blank(disk, heard, same_id) if disk.is_blank else _with_entries(disk, same_id)
    if disk.was_restored_alone and len(own.members) == 1 and not own.removed:
        predecessor = _in_working_cluster(disk, heard)
        # A cluster that has never seen it run is a new one, without the data.
        if predecessor and predecessor[0].started:
            return Stop(Cause.RESTORED, *predecessor)
    if disk.remembered and not isinstance(decision, Stop):
        return Stop(Cause.REMEMBERED, _itself(own), own)
    # Its twins from the same restore may be starting too.
    has_others = disk.joins or (disk.is_blank and disk.was_restored_alone)
    must_listen = has_others and not disk.is_fresh and heard.seconds < LISTEN
    return LISTENING if must_listen and isinstance(decision, Serve) else decision


# Without data


def _without_data(disk: Empty, heard: PeerReports) -> Decision:
    own, expected = disk.newcomer, disk.expected
    accepted = cluster_of(disk.accepted, own.member, disk.token)
    if accepted and disk.is_chosen:
        return Bootstrap(accepted)
    if running := sorted(heard.standings, key=lambda pair: not pair[1].leader):
        # A member without entries cannot tell that its cluster has seen this one run.
        is_new = not (disk.remembered or any(each.has_data for _, each in running))
        for _, each in running:
            if accepted and each.cluster_id == accepted.cluster_id:
                return Bootstrap(accepted)  # the "chosen" message was lost
            if is_new and (initial_members := _awaited(own.member, each, disk.token)):
                return Bootstrap(Bootstrapped(initial_members, each.cluster_id))
        return Join(list(dict.fromkeys(url for url, _ in running)))
    newcomers = {url: each for url, each in heard.answers.items() if isinstance(each, Newcomer)}
    warned = [f"{url}: {HAS_SEEN}" for url, each in newcomers.items() if each.has_seen_cluster]
    if expected and (disk.remembered or warned):
        return Wait(disk.remembered or warned[0])
    # A member with several addresses takes one place.
    first = {each.nonce: url for url, each in reversed(newcomers.items())}
    places = [url for url in heard.answers if url not in newcomers or url in first.values()]
    voters = {url: newcomers[url] for url in places[: electorate(expected)] if url in newcomers}
    if not expected or len(voters) < expected:
        return Wait("")
    if len({each.member.name for each in voters.values()}) < len(voters):
        return Wait("several members without data have the same --name")
    if all(each.nonce != own.nonce for each in voters.values()):
        return Wait("no address of --join is this member, so others must bootstrap the cluster")
    return LISTENING if heard.seconds < LISTEN else Bootstrap(None, voters)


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
    if any(each.started or each.id != member_id(each.peer_urls, token) for each in members):
        return ()
    unnamed = (BootstrapMember(each.peer_urls[0], each.peer_urls) for each in members)
    named = tuple(own if each.urls == own.urls else each for each in unnamed)
    return named if own in named else ()


# With data


def _itself(own: MemberState) -> Member:
    unlisted = Member(own.member_id, "", ())
    return next((each for each in own.members if each.id == own.member_id), unlisted)


def _blank(disk: Data, heard: PeerReports, same_id: list[MemberState]) -> Decision:
    """A member that lost its disk must not vote again, and only the others can tell that it did."""
    own = _itself(disk.standing)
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
    ids = {own.id, *(each.member_id for each in same_id)}
    urls = {url for url, _ in heard.standings}
    members = disk.standing.members
    if predecessor and 2 * len(ids) <= len(members):
        return Wait(BESIDE_MAJORITY)
    answered = sum(each.id in ids or not urls.isdisjoint(each.peer_urls) for each in members)
    if 2 * answered <= len(members):
        return Wait("waiting for other members before voting")
    return Serve()


def _in_working_cluster(disk: Data, heard: PeerReports) -> tuple[Member, MemberState] | None:
    """The entry for this member in another cluster that has a majority, and a witness."""
    own = disk.standing
    here = set(dict(own.addresses).get(own.member_id, ()))
    others = [each for _, each in heard.standings if each.cluster_id != own.cluster_id]
    for other in others:
        voters = {each.id for each in other.members if not each.is_learner}
        running = {each.member_id for each in others if each.cluster_id == other.cluster_id}
        if other.has_data and (other.leader or 2 * len(voters & running) > len(voters)):
            for each in other.members:
                is_own = here & set(each.peer_urls) or (each.name and each.name == disk.name)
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
        is_twin = other.member_id == own.member_id and there != here
        known = _itself(other._replace(member_id=own.member_id))
        # The others know the twin by its name, also while it is down.
        if known.started and (is_twin or disk.name not in ("", known.name)):
            return Stop(Cause.DUPLICATE, known, other)
        if is_twin and there < here:
            decision = Wait(f"{', '.join(there)} was restored as the same member")
    return decision


def _with_entries(disk: Data, same_id: list[MemberState]) -> Decision:
    own, (last_index, last_term) = disk.standing, disk.last
    voters = [each.id for each in own.members if not each.is_learner]
    is_alone = voters == [own.member_id] and not disk.is_changing
    decision: Decision = Serve()
    for other in same_id:
        if _has_removed(other, own):
            return Stop(Cause.REMOVED, _itself(own), other)
        if not other.identity or own.identity not in ("", other.identity):
            continue
        # In one history, whatever is committed is in the log of every member that can be elected.
        index, term = other.applied
        lacks_entry = (index > last_index or term > last_term) and not _knows_more(own, other)
        lacks_change = _knows_more(other, own) and not disk.is_changing
        if is_alone and (lacks_entry or lacks_change):
            return Stop(Cause.OLD_COPY, _itself(own), other)
        if (lacks_entry or lacks_change) and not is_another_cluster(own, other):
            decision = Wait(f"member {other.member_id:x} has entries that this member lacks")
    return decision


def _has_removed(other: MemberState, own: MemberState) -> bool:
    if own.member_id not in other.removed:
        return False
    if own.member_id in own.removed and own.leader == own.member_id:
        return False  # it leads until a majority knows that
    # What has gone on by itself since --force-new-cluster there is a cluster of its own.
    if own.identity in other.former:
        return not _knows_more(own, other)
    return not (own.identity and other.identity) or own.identity == other.identity


def _stages(standing: MemberState) -> dict[int, int]:
    """How far each id has come on its one way: learner, voter, removed."""
    stages = {each.id: 1 if each.is_learner else 2 for each in standing.members}
    return stages | dict.fromkeys(standing.removed, 3)


def _knows_more(one: MemberState, other: MemberState) -> bool:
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
    return own.identity != other.identity or (_knows_more(own, other) and _knows_more(other, own))
