"""What members say of themselves when they meet, for `startup_policy`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from pykvd.store.membership import Member

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from pykvd.cluster.autopilot.bootstrap import BootstrapMember


class Newcomer(NamedTuple):
    """What a member without data says of itself."""

    member: BootstrapMember
    nonce: str
    has_seen_cluster: bool = False
    is_old: bool = False
    """Whether it runs 0.2.0, which derives the cluster's id from the initial members' URLs."""


class InitialData(NamedTuple):
    """What the store of an initial member held before the first entry of its log."""

    revision: int
    keys: int
    leases: int
    users: int
    roles: int
    quotas: int
    checksum: int

    @classmethod
    def from_fields(cls, fields: Mapping[str, int]) -> InitialData:
        """Read back the result of `_asdict`. Raises KeyError, TypeError, ValueError."""
        return cls(*(int(fields[name]) for name in cls._fields))

    @property
    def is_empty(self) -> bool:
        """Whether nothing was ever written to the store."""
        return self.revision == 1 and not (self.leases or self.users or self.roles or self.quotas)

    def describe(self) -> str:
        """Name the data in a message."""
        if self.is_empty:
            return "no data"
        counts = {
            "lease": self.leases,
            "user": self.users,
            "role": self.roles,
            "quota": self.quotas,
        }
        parts = [_counted(self.keys, "key")]
        parts += [_counted(count, noun) for noun, count in counts.items() if count]
        return f"revision {self.revision} ({', '.join(parts)}, checksum {self.checksum:08x})"


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"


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
    token: str = ""
    """Its --initial-cluster-token. Releases before 0.11.0 tell neither this nor the rest."""
    nonce: int = 0
    """Distinguishes this process from another one with the same id."""
    has_moved: bool = False
    """Whether this process began at other URLs than its disk had for it."""
    has_served: bool = False
    """Whether this process has known a leader."""
    copies: tuple[str, ...] = ()
    """The identities of clusters that began as a copy, and ran beside their original."""
    initial_data: InitialData | None = None
    """What it began with, if that is known. Releases before 0.12.0 tell none of the rest."""
    had_leader: bool = False
    """Whether it has known a leader within the last seconds, as it has during an election."""
    expels: bool = False
    """Whether it was forced moments ago, while a majority of its former cluster answered it."""

    @property
    def has_data(self) -> bool:
        """Whether its cluster may have acknowledged a write."""
        return bool(self.identity) or any(each.started for each in self.members)

    @property
    def itself(self) -> Member:
        """Its own entry."""
        return self.member(self.member_id)

    @property
    def urls(self) -> tuple[str, ...]:
        """Where it is now."""
        return dict(self.addresses).get(self.member_id) or self.itself.peer_urls

    @property
    def voters(self) -> set[int]:
        """The ids of its cluster's voters."""
        return {each.id for each in self.members if not each.is_learner}

    def member(self, member_id: int) -> Member:
        """The entry for an id; without name and URLs if there is none."""
        unlisted = Member(member_id, "", ())
        return next((each for each in self.members if each.id == member_id), unlisted)

    def member_at(self, urls: Iterable[str]) -> Member | None:
        """The entry that has one of these peer URLs."""
        wanted = set(urls)
        return next((each for each in self.members if wanted & set(each.peer_urls)), None)

    def describe(self) -> str:
        """Name the member and its cluster in a message."""
        name = self.itself.name or "a member"
        cluster = self.identity[:8] or f"{self.cluster_id:x}"
        return f"{name} of cluster {cluster}" + f" at {', '.join(self.urls)}" * bool(self.urls)


class PeerReports(NamedTuple):
    """What a member knows of the others."""

    answers: Mapping[str, Newcomer | MemberState | None]
    """The last answers by URL, those of --join in its order; None for silence."""
    others: Mapping[str, MemberState] = {}
    """Members that have called, or have answered before."""
    seconds: float = 0.0
    """For how long the others could call it."""

    @property
    def answering(self) -> list[MemberState]:
        """The members with data that have answered the last question."""
        return [each for each in self.answers.values() if isinstance(each, MemberState)]

    @property
    def standings(self) -> list[tuple[str, MemberState]]:
        """All members with data, by URL."""
        pairs = (*self.answers.items(), *self.others.items())
        return [(url, each) for url, each in pairs if isinstance(each, MemberState)]
