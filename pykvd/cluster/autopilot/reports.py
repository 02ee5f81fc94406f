"""The reports that members exchange about themselves, from which `startup_policy` decides."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from pykvd.store.membership import Member

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from pykvd.cluster.autopilot.bootstrap import BootstrapMember


class Newcomer(NamedTuple):
    """The report of a member that has no data yet, and wants to join or bootstrap a cluster."""

    member: BootstrapMember
    nonce: str
    has_seen_cluster: bool = False


class InitialData(NamedTuple):
    """What the store of an initial member held before the first entry of its log."""

    revision: int
    keys: int
    leases: int
    users: int
    roles: int
    quotas: int
    checksum: int
    """The checksum of the store, with the TTLs of its leases and the hashes of its passwords."""
    essential_checksum: int | None = None
    """The checksum without the TTLs and password hashes, in which healthy members can differ.

    It is None if there are neither leases nor users, and in a file that 0.12.0 has stored.
    """

    @classmethod
    def from_fields(cls, fields: Mapping[str, int]) -> InitialData:
        """Build the summary from its `to_fields` form. Raises TypeError, ValueError."""
        return cls(**{name: int(fields[name]) for name in cls._fields if name in fields})

    def to_fields(self) -> dict[str, int]:
        """Return the summary as the fields of a JSON object."""
        return {name: value for name, value in self._asdict().items() if value is not None}

    def matches(self, other: InitialData) -> bool:
        """Return whether two members began with stores that can form one cluster."""
        if self.essential_checksum is None or other.essential_checksum is None:
            return self._replace(essential_checksum=None) == other._replace(essential_checksum=None)
        return self._replace(checksum=0) == other._replace(checksum=0)

    @property
    def is_empty(self) -> bool:
        """Whether nothing was ever written to the store."""
        return self.revision == 1 and not (self.leases or self.users or self.roles or self.quotas)

    def describe(self) -> str:
        """Return the revision, counts and checksum as text for a log line or an error."""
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
    """The report of a member that has data: its cluster, its members and its log position."""

    cluster_id: int
    members: tuple[Member, ...]
    addresses: tuple[tuple[int, tuple[str, ...]], ...] = ()
    """The URLs at which members run now, by member id; the recorded URLs may be older."""
    member_id: int = 0
    identity: str = ""
    former: tuple[str, ...] = ()
    """The identities that the member's cluster had before --force-new-cluster."""
    removed: frozenset[int] = frozenset()
    applied: tuple[int, int] = (0, 0)
    """Index and term of the last entry that the member has applied, which is committed."""
    leader: int = 0
    token: str = ""
    """The member's --initial-cluster-token."""
    nonce: int = 0
    """Distinguishes this process from another one with the same id."""
    has_moved: bool = False
    """Whether this process began at other URLs than its disk had for it."""
    has_served: bool = False
    """Whether this process has known a leader."""
    copies: tuple[str, ...] = ()
    """The identities of clusters that began as a copy, and ran beside their original."""
    initial_data: InitialData | None = None
    """The store that the member began with, if known."""

    @property
    def has_data(self) -> bool:
        """Whether the reporting member's cluster may have acknowledged a write."""
        return bool(self.identity) or any(each.started for each in self.members)

    @property
    def itself(self) -> Member:
        """The reporting member's own entry in its cluster's list of members."""
        return self.member(self.member_id)

    @property
    def urls(self) -> tuple[str, ...]:
        """The peer URLs at which the reporting member runs now."""
        return self.urls_of(self.member_id)

    @property
    def voters(self) -> set[int]:
        """The ids of the voters in the reporting member's cluster."""
        return {each.id for each in self.members if not each.is_learner}

    def member(self, member_id: int) -> Member:
        """Return the listed member with this id, or a member without name and URLs."""
        unlisted = Member(member_id, "", ())
        return next((each for each in self.members if each.id == member_id), unlisted)

    def urls_of(self, member_id: int) -> tuple[str, ...]:
        """Return the peer URLs at which a member runs now, as far as the reporting one knows."""
        return dict(self.addresses).get(member_id) or self.member(member_id).peer_urls

    def member_at(self, urls: Iterable[str]) -> Member | None:
        """Return the listed member that has one of these peer URLs, or None."""
        wanted = set(urls)
        return next((each for each in self.members if wanted & set(each.peer_urls)), None)

    def describe(self) -> str:
        """Return the member's name, cluster and URLs as text for a log line or an error."""
        name = self.itself.name or "a member"
        cluster = self.identity[:8] or f"{self.cluster_id:x}"
        place = f" at {', '.join(self.urls)}" if self.urls else ""
        return f"{name} of cluster {cluster}{place}"


class PeerReports(NamedTuple):
    """All reports that this member has received from other processes, as input to a decision."""

    responses: Mapping[str, Newcomer | MemberState | None]
    """The last responses by URL, those of --join in its order; None where nobody responded."""
    others: Mapping[str, MemberState] = {}
    """The reports of members that have called this member, or responded in earlier rounds."""
    seconds: float = 0.0
    """For how many seconds this member has been listening, so that others could call it."""

    @property
    def responding(self) -> list[MemberState]:
        """The reports of the members with data that have responded in the last round."""
        return [each for each in self.responses.values() if isinstance(each, MemberState)]

    @property
    def states(self) -> list[tuple[str, MemberState]]:
        """The reports of all members with data, responding or calling, each with its URL or key."""
        pairs = (*self.responses.items(), *self.others.items())
        return [(url, each) for url, each in pairs if isinstance(each, MemberState)]
