"""What is known of a cluster and its members. Any part may be missing."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from pykvd.common.doctor.samples import Samples
from pykvd.pb import rpc_pb2 as rpc

_ALARM = re.compile(r"(?:alarm:|^ALARM )([A-Z]+)")


@dataclass(frozen=True)
class MemberFacts:
    """One member: its entry in the member list, and its answers.

    `health` is the answer of `/health?verbose`. `error` says why the member gave no answer at all;
    it is empty for a member that was not asked.
    """

    member: rpc.Member
    status: rpc.StatusResponse | None = None
    metrics: Samples = field(default_factory=Samples)
    health: Mapping[str, object] = field(default_factory=dict)
    error: str = ""

    @property
    def id(self) -> str:
        """The ID as in the labels of metrics."""
        return f"{self.member.ID:x}"

    @property
    def name(self) -> str:
        """The name, or the ID if that is unknown."""
        return self.member.name or self.id

    @property
    def answers(self) -> bool:
        """Whether it gave any answer."""
        return self.status is not None or bool(self.metrics) or bool(self.health)

    @property
    def has_leader(self) -> bool:
        """Whether it knows a leader."""
        if self.status is not None:
            return bool(self.status.leader)
        if self.metrics:
            return bool(self.metrics.value("etcd_server_has_leader"))
        return self.health.get("health") == "true"

    @property
    def leader(self) -> int:
        """The ID of its leader; 0 if there is none, or if the answers do not name it."""
        if self.status is not None:
            return self.status.leader
        return self.member.ID if self.metrics.value("etcd_server_is_leader") else 0

    @property
    def committed(self) -> int:
        """The index of the last committed entry."""
        known = self.status.raftIndex if self.status is not None else 0
        return known or self._count("etcd_server_proposals_committed_total")

    @property
    def applied(self) -> int:
        """The index of the last applied entry; 0 if unknown."""
        known = self.status.raftAppliedIndex if self.status is not None else 0
        return known or self._count("etcd_server_proposals_applied_total")

    @property
    def size(self) -> int:
        """Bytes of the store's file."""
        known = self.status.dbSize if self.status is not None else 0
        return known or self._count("etcd_mvcc_db_total_size_in_bytes")

    @property
    def size_in_use(self) -> int:
        """Bytes of it that a defragmentation would keep."""
        known = self.status.dbSizeInUse if self.status is not None else 0
        return known or self._count("etcd_mvcc_db_total_size_in_use_in_bytes") or self.size

    @property
    def quota(self) -> int:
        """The quota in bytes; 0 if there is none or it is unknown."""
        known = self.status.dbSizeQuota if self.status is not None else 0
        return max(0, known or self._count("etcd_server_quota_backend_bytes"))

    @property
    def release(self) -> str:
        """The program and its version; empty if unknown."""
        if version := self.metrics.label("pykvd_version", "version"):
            return f"pykvd {version}"
        version = self.metrics.label("etcd_server_version", "server_version")
        return f"etcd {version}" if version else ""

    @property
    def alarms(self) -> set[str]:
        """The names of the active alarms."""
        texts = [str(self.health.get("reason")), *(self.status.errors if self.status else ())]
        counted = self.metrics.each("etcd_debugging_server_alarms")
        return {name for text in texts for name in _ALARM.findall(text)} | {
            labels.get("alarm_type", "UNKNOWN") for labels, active in counted if active
        }

    def _count(self, metric: str) -> int:
        return int(self.metrics.value(metric) or 0)


@dataclass(frozen=True)
class Facts:
    """A cluster at the time `now`, in seconds since the epoch.

    `listed` says whether `members` comes from the member list; otherwise it has those that were
    asked and the peers in their metrics. `protected` says whether clients need a login or a
    certificate, None if unknown. `urls` are client URLs in use beside the advertised ones, and
    `obstacle` says why there is no member list. `silent` has the errors of given endpoints that
    belong to no known member.
    """

    members: Sequence[MemberFacts]
    now: float
    listed: bool = True
    protected: bool | None = None
    urls: Sequence[str] = ()
    obstacle: str = ""
    silent: Mapping[str, str] = field(default_factory=dict)

    @property
    def answering(self) -> list[MemberFacts]:
        """The members that answered."""
        return [each for each in self.members if each.answers]

    def is_up(self, member: MemberFacts) -> bool:
        """Whether a member answered, or one that answered is connected to it."""
        return member.answers or any(self.seen(member, "etcd_network_active_peers", "Remote"))

    def seen(self, member: MemberFacts, metric: str, label: str) -> list[float]:
        """The values that other members report for a member, whose ID is in `label`."""
        return [
            value
            for other in self.members
            for labels, value in other.metrics.each(metric)
            if labels.get(label) == member.id
        ]


def with_peers(asked: Sequence[MemberFacts]) -> list[MemberFacts]:
    """Stand in for the member list: these members, and the peers that their metrics name."""
    found = {each.id: each for each in asked}
    for each in asked:
        for labels, _ in each.metrics.each("etcd_network_known_peers"):
            if peer := member_id(labels.get("Remote", "")):
                found.setdefault(f"{peer:x}", MemberFacts(rpc.Member(ID=peer)))
    return list(found.values())


def member_id(label: str) -> int:
    """The ID in a label; 0 if it is malformed."""
    return int(label, 16) if re.fullmatch("[0-9a-f]{1,16}", label) else 0
