"""What the doctor has collected about a cluster and its members. Any part may be missing."""

import re
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field

from pykvd.doctor.listeners import Listeners
from pykvd.doctor.samples import Samples
from pykvd.doctor.windows import NOW_S, WINDOW_S, Window
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc

_ALARM = re.compile(r"(?:alarm:|^ALARM )([A-Z]+)")


@dataclass(frozen=True)
class MemberFacts:
    """What the doctor knows of one member: its entry in the member list, and its responses.

    `health` is the response of `/health?verbose`. `error` says why the member did not respond at
    all, and is empty for a member that was not asked. `frozen` says that the member's port accepted
    a connection all the same. `windows` ascend in length. `scraped` has the two times, by the clock
    of `Facts.now`, between which the member rendered `metrics`. `listeners` is empty for a member
    that does not report them.
    """

    member: rpc.Member
    status: rpc.StatusResponse | None = None
    metrics: Samples = field(default_factory=Samples)
    health: Mapping[str, object] = field(default_factory=dict)
    error: str = ""
    frozen: bool = False
    windows: Sequence[Window] = ()
    scraped: tuple[float, float] | None = None
    listeners: Listeners = field(default_factory=Listeners)

    @property
    def id(self) -> str:
        """The member's ID in hexadecimal, as the labels of metrics have it."""
        return f"{self.member.ID:x}"

    @property
    def name(self) -> str:
        """The member's name, or its ID if the name is unknown."""
        return self.member.name or self.id

    @property
    def answers(self) -> bool:
        """Whether the member responded to any of the doctor's requests."""
        return self.status is not None or bool(self.metrics) or bool(self.health)

    @property
    def fails_tls(self) -> bool:
        """Whether the doctor's connection to the member ended in the TLS handshake."""
        return "handshake" in self.error and not self.frozen

    @property
    def is_learner(self) -> bool:
        """Whether the member list or the member's own metrics say that it has no vote."""
        return self.member.isLearner or bool(self.metrics.value("etcd_server_is_learner"))

    def is_cut_off_learner(self, learners: Container[str | None]) -> bool:
        """Whether it is a learner that reaches no majority, not counting the IDs in `learners`."""
        if not self.is_learner:
            return False
        voters = self.metrics.value("pykvd_cluster_voters")
        links = self.metrics.each("etcd_network_active_peers")
        connected = [is_up for labels, is_up in links if labels.get("Remote") not in learners]
        return bool(voters and connected and sum(connected) <= voters / 2)

    @property
    def has_leader(self) -> bool:
        """Whether the member knows a leader."""
        if self.status is not None:
            # Believe the member's metrics if they say that it has no leader, even if its Status
            # response names one. The metrics are fetched later, after a /health request that may
            # take seconds.
            return bool(self.status.leader) and self.metrics.value("etcd_server_has_leader") != 0
        if self.metrics:
            return bool(self.metrics.value("etcd_server_has_leader"))
        return self.health.get("health") == "true"

    @property
    def leader(self) -> int:
        """The ID of this member's leader; 0 if there is none, or no response names it."""
        if self.status is not None:
            return self.status.leader if self.has_leader else 0
        return self.member.ID if self.metrics.value("etcd_server_is_leader") else 0

    @property
    def committed(self) -> int:
        """The index of the last log entry that the member knows to be committed."""
        known = self.status.raftIndex if self.status is not None else 0
        return known or self._count("etcd_server_proposals_committed_total")

    @property
    def applied(self) -> int:
        """The index of the last log entry that the member has applied; 0 if unknown."""
        known = self.status.raftAppliedIndex if self.status is not None else 0
        return known or self._count("etcd_server_proposals_applied_total")

    @property
    def size(self) -> int:
        """The size of the member's store file in bytes."""
        known = self.status.dbSize if self.status is not None else 0
        return known or self._count("etcd_mvcc_db_total_size_in_bytes")

    @property
    def size_in_use(self) -> int:
        """The bytes of the store's file that a defragmentation would keep."""
        known = self.status.dbSizeInUse if self.status is not None else 0
        return known or self._count("etcd_mvcc_db_total_size_in_use_in_bytes") or self.size

    @property
    def quota(self) -> int:
        """The store's quota in bytes; 0 if there is none or it is unknown."""
        known = self.status.dbSizeQuota if self.status is not None else 0
        return max(0, known or self._count("etcd_server_quota_backend_bytes"))

    @property
    def release(self) -> str:
        """The member's program and version, such as "etcd 3.7.5"; empty if unknown."""
        if version := self.metrics.label("pykvd_version", "version"):
            return f"pykvd {version}"
        version = self.metrics.label("etcd_server_version", "server_version")
        return f"etcd {version}" if version else ""

    @property
    def settings(self) -> dict[str, str]:
        """The values of the flags that members should share, as far as this member reports them."""
        reported = self.metrics.each("pykvd_setting_info")
        return {labels.get("flag", ""): labels.get("value", "") for labels, _ in reported}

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
        """The ID and the random identity of the member's cluster; each is empty if unknown."""
        number = self.status.header.cluster_id if self.status is not None else 0
        told = self.metrics.label("pykvd_cluster_info", "cluster_id")
        return f"{number:x}" if number else told, self.metrics.label(
            "pykvd_cluster_info", "identity"
        )

    def is_stranger_to(self, other: "MemberFacts") -> bool:
        """Whether this member and `other` are known to belong to different clusters."""
        return any(a and b and a != b for a, b in zip(self.cluster, other.cluster, strict=True))

    @property
    def clock_offset(self) -> float | None:
        """Seconds by which the member's clock is ahead of the doctor's; None if unknown.

        The request for its metrics took some time, so this is the smallest offset that is certain.
        """
        clock = self.metrics.value("pykvd_clock_seconds")
        if clock is None or self.scraped is None:
            return None
        return clock - min(max(clock, self.scraped[0]), self.scraped[1])

    def recent(self, seconds: float) -> list[Window]:
        """The metrics' increases over recent periods of up to about `seconds`, longest first.

        The longest period is the first that covers `seconds`.
        """
        shorter = sum(each.seconds < seconds for each in self.windows)
        return list(reversed(self.windows[: shorter + 1]))

    @property
    def moment(self) -> Window:
        """The increase of the member's metrics over the shortest recent period; may be empty."""
        return self.windows[0] if self.windows else Window(NOW_S, Samples())

    def _count(self, metric: str) -> int:
        return int(self.metrics.value(metric) or 0)


@dataclass(frozen=True)
class Facts:
    """All that the doctor has collected about a cluster at `now`, in seconds since the epoch.

    `listed` says whether `members` comes from the cluster's member list. If not, `obstacle` says
    why, and `members` has only the members that the doctor has contacted and the peers that their
    metrics name. `protected` says whether clients need a login or a certificate, and is None if
    that is unknown. `urls` are client URLs in use beside the advertised ones.

    `asked` has the endpoints that the user gave and that responded. `silent` has the given
    endpoints that did not respond and belong to no known member. In both, an entry's name is its
    endpoint. `proxies` has the given endpoints that are gRPC proxies, which appear in no other
    field. `usage` has the requests of one second, grouped by "client" and by "user", if they were
    sampled. `may_read` says whether the user who gets the diagnosis may read all keys with a given
    prefix; the diagnosis names only such prefixes. `client_name` gives the name of a client's
    certificate as that user may see it.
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
    may_read: Callable[[bytes], bool] = lambda _prefix: True
    client_name: Callable[[str], str] = str

    @property
    def answering(self) -> list[MemberFacts]:
        """The members that responded to the doctor."""
        return [each for each in self.members if each.answers]

    def is_up(self, member: MemberFacts) -> bool:
        """Whether a member responded to the doctor, or a responding member is connected to it."""
        if member.frozen:
            # A frozen member is down, although its peers still count it as connected for some
            # seconds.
            return False
        return member.answers or any(self.seen(member, "etcd_network_active_peers", "Remote"))

    def seen(self, member: MemberFacts, metric: str, label: str) -> list[float]:
        """The values of a metric that the other members report about `member`.

        The metric's `label` has the ID of the member that a sample is about.
        """
        return [
            value
            for other in self.members
            for labels, value in other.metrics.each(metric)
            if labels.get(label) == member.id
        ]


def leader_witnesses(members: Sequence[MemberFacts]) -> list[MemberFacts]:
    """The responding members whose word on the leader counts: the voters, if any responds.

    A learner has no election timeout, so it names its last leader throughout an outage. It is
    believed only while it may reach a majority.
    """
    learners = {each.id for each in members if each.is_learner}
    answering = [each for each in members if each.answers and not each.is_cut_off_learner(learners)]
    return [each for each in answering if not each.is_learner] or answering


def with_peers(asked: Sequence[MemberFacts]) -> list[MemberFacts]:
    """Infer the member list from the members that were asked and the peers in their metrics."""
    asked = [each for each in asked if not each.is_stranger_to(asked[0])]
    found = {each.id: each for each in asked}
    for each in asked:
        for labels, _ in each.metrics.each("etcd_network_known_peers"):
            if peer := member_id(labels.get("Remote", "")):
                found.setdefault(f"{peer:x}", MemberFacts(rpc.Member(ID=peer)))
    return list(found.values())


def member_id(label: str) -> int:
    """Parse the hexadecimal member ID in a metric's label; 0 if it is malformed."""
    return int(label, 16) if re.fullmatch("[0-9a-f]{1,16}", label) else 0
