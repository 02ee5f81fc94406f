"""What is known of a cluster and its members. Any part may be missing."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from pykvd.doctor.samples import Samples
from pykvd.doctor.windows import NOW_S, WINDOW_S, Window
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

_ALARM = re.compile(r"(?:alarm:|^ALARM )([A-Z]+)")


@dataclass(frozen=True)
class MemberFacts:
    """One member: its entry in the member list, and its answers.

    `health` is the answer of `/health?verbose`. `error` says why the member gave no answer at all;
    it is empty for a member that was not asked. `frozen` says that its port accepted a connection
    all the same. `windows` ascend in length. `scraped` has the times, by the clock of `Facts.now`,
    between which it rendered `metrics`.
    """

    member: rpc.Member
    status: rpc.StatusResponse | None = None
    metrics: Samples = field(default_factory=Samples)
    health: Mapping[str, object] = field(default_factory=dict)
    error: str = ""
    frozen: bool = False
    windows: Sequence[Window] = ()
    scraped: tuple[float, float] | None = None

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
            # The metrics are newer: /health, which is asked between them, may wait for seconds.
            return bool(self.status.leader) and self.metrics.value("etcd_server_has_leader") != 0
        if self.metrics:
            return bool(self.metrics.value("etcd_server_has_leader"))
        return self.health.get("health") == "true"

    @property
    def leader(self) -> int:
        """The ID of its leader; 0 if there is none, or if the answers do not name it."""
        if self.status is not None:
            return self.status.leader if self.has_leader else 0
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

    @property
    def cluster(self) -> tuple[str, str]:
        """The ID and the identity of its cluster; each is empty if unknown."""
        number = self.status.header.cluster_id if self.status is not None else 0
        told = self.metrics.label("pykvd_cluster_info", "cluster_id")
        return f"{number:x}" if number else told, self.metrics.label(
            "pykvd_cluster_info", "identity"
        )

    def is_stranger_to(self, other: "MemberFacts") -> bool:
        """Whether the two are known to belong to different clusters."""
        return any(a and b and a != b for a, b in zip(self.cluster, other.cluster, strict=True))

    @property
    def clock_offset(self) -> float | None:
        """The seconds by which its clock is ahead, at the least; None if unknown."""
        clock = self.metrics.value("pykvd_clock_seconds")
        if clock is None or self.scraped is None:
            return None
        return clock - min(max(clock, self.scraped[0]), self.scraped[1])

    def recent(self, seconds: float) -> list[Window]:
        """Its windows up to the first that covers `seconds`, the longest first."""
        shorter = sum(each.seconds < seconds for each in self.windows)
        return list(reversed(self.windows[: shorter + 1]))

    @property
    def moment(self) -> Window:
        """Its shortest window; an empty one if it has none."""
        return self.windows[0] if self.windows else Window(NOW_S, Samples())

    def _count(self, metric: str) -> int:
        return int(self.metrics.value(metric) or 0)


@dataclass(frozen=True)
class Facts:
    """A cluster at the time `now`, in seconds since the epoch.

    `listed` says whether `members` comes from the member list; otherwise it has those that were
    asked and the peers in their metrics. `protected` says whether clients need a login or a
    certificate, None if unknown. `urls` are client URLs in use beside the advertised ones, and
    `obstacle` says why there is no member list. `asked` has the given endpoints that answered,
    and `silent` those that did not and belong to no known member; both are named by the endpoint.
    `usage` has a second of `Overview.Top` by "client" and by "user", if that was sampled.
    `proxies` has the given endpoints that are gRPC proxies; they appear in no other field.
    """

    members: Sequence[MemberFacts]
    now: float
    listed: bool = True
    protected: bool | None = None
    urls: Sequence[str] = ()
    obstacle: str = ""
    silent: Sequence[MemberFacts] = ()
    asked: Sequence[MemberFacts] = ()
    usage: Mapping[str, Sequence[pb.Usage]] = field(default_factory=dict)
    window_s: float = WINDOW_S
    proxies: Sequence[MemberFacts] = ()

    @property
    def answering(self) -> list[MemberFacts]:
        """The members that answered."""
        return [each for each in self.members if each.answers]

    def is_up(self, member: MemberFacts) -> bool:
        """Whether a member answered, or one that answered is connected to it."""
        if member.frozen:
            return False  # its peers take some seconds to notice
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
    asked = [each for each in asked if not each.is_stranger_to(asked[0])]
    found = {each.id: each for each in asked}
    for each in asked:
        for labels, _ in each.metrics.each("etcd_network_known_peers"):
            if peer := member_id(labels.get("Remote", "")):
                found.setdefault(f"{peer:x}", MemberFacts(rpc.Member(ID=peer)))
    return list(found.values())


def member_id(label: str) -> int:
    """The ID in a label; 0 if it is malformed."""
    return int(label, 16) if re.fullmatch("[0-9a-f]{1,16}", label) else 0
