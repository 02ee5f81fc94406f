"""Logs what happens in the cluster, with members' names: elections, absences, catching up."""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.corruption import FORCE_ADVICE, NO_DATA, OTHER_DATA, TWO_CLUSTERS
from pykvd.common.logs import get_logger
from pykvd.store.membership import Action

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.cluster.node.network import Network
    from pykvd.store.membership import Member, MemberChange, Membership

#: Seconds between two checks for lasting conditions, such as unreachable members.
POLL_INTERVAL = 1.0
#: Longest time, in seconds, between two log lines about the same lasting condition.
SILENCE_MAX = 600.0
#: The number of recent log lines about the cluster that are kept for the Overview service.
LINES = 100
#: A member logs that it is catching up when it has this many entries still to apply.
BEHIND = 1000

MAJORITY_LOST = (
    "a majority of the voters has lost its data, so the cluster cannot recover by itself; way out: "
    f"bring their disks back, or choose one member that has its data, {FORCE_ADVICE}, "
    "and the others will join it"
)

_DONE = {
    Action.ADD: "added member",
    Action.REMOVE: "removed member",
    Action.UPDATE: "updated member",
    Action.PROMOTE: "promoted member",
}

_log = get_logger("node")


class EventLine(NamedTuple):
    """A log line about the cluster and its wall-clock time, kept for the Overview service."""

    time_ns: int
    text: str


class EventLog:
    """Logs cluster events at once, and lasting conditions again at growing intervals.

    `lines` has the last lines. `names` has names by peer URL, for members that have not published
    theirs yet.
    """

    def __init__(
        self,
        member_id: int,
        membership: Membership,
        names: Mapping[str, str],
        clock: Callable[[], float],
        time_ns: Callable[[], int],
    ) -> None:
        self._member_id = member_id
        self._membership = membership
        self._names = dict(names)
        self._clock = clock
        self._time_ns = time_ns
        self._known: dict[int, str] = {member_id: ""}
        # Since when each unreachable member has been missing, in the seconds of `clock`.
        self._missing: dict[int, float] = {}
        self._waiting = _Lasting()
        self._lost = _Lasting()
        self._catching_up = _Lasting()
        self.lines: deque[EventLine] = deque(maxlen=LINES)
        #: The highest commit index received from another member.
        self.highest_commit = 0
        #: The reason why this member starts no election; empty if it may campaign.
        self.abstaining = ""
        #: The listed peer addresses at which a member of another cluster responds.
        self.other_clusters: list[str] = []
        #: The flag that lists those peer addresses, for the warning about another cluster.
        self.listing_flag = "--join"
        #: The addresses of the other clusters that this member would join if it had no data.
        self.joinable: list[str] = []
        #: The unlisted addresses from which a copy of this cluster, or its original, calls this
        #: member.
        self.calling_clusters: list[str] = []
        #: If --force-new-cluster has replaced this member's cluster: a description of the new
        #: cluster, with advice for the operator.
        self.replaced = ""
        #: The identity of the cluster that has replaced this member's cluster by
        #: --force-new-cluster.
        self.successor = ""
        #: By URL, why a peer did not respond when this member last asked for its status. Those
        #: calls precede any Raft connection, so right after the start theirs are the only known
        #: errors.
        self.unanswered: Mapping[str, str] = {}
        self._split = _Lasting()
        # The members that --force-new-cluster has removed in this run, as they were listed.
        self._expelled: list[Member] = []
        self._listed = dict(membership.members)

    def _kept(self, text: str) -> str:
        self.lines.append(EventLine(self._time_ns(), text))
        return text

    def name(self, member_id: int) -> str:
        """Return a member's name, or else its first peer URL, followed by its id in hex."""
        known = self.name_of(member_id)
        return f"{known} ({member_id:x})" if known else f"{member_id:x}"

    def name_of(self, member_id: int) -> str:
        """Return a member's name, or else its first peer URL; empty for an unknown member."""
        member = self._membership.members.get(member_id)
        if member:
            urls = member.peer_urls
            if member.name:
                # Remember the name by URL, for a member that replaces this one and has no name yet.
                self._names.update(dict.fromkeys(urls, member.name))
            told = member.name or next((self._names[u] for u in urls if u in self._names), "")
            self._known[member_id] = told or next(iter(urls), "")
        return self._known.get(member_id, "")

    def leader_changed(self, before: int, leader: int, term: int) -> None:
        """Log the new leader, or that the leader is lost."""
        if leader:
            _log.info(self._kept(f"elected leader {self.name(leader)} at term {term}"))
            self._waiting = _Lasting()
            self._lost = _Lasting()
        else:
            _log.warn(self._kept(f"lost leader {self.name(before)} at term {term}"))

    def membership_changed(self, change: MemberChange) -> None:
        """Log a membership change that was just applied."""
        member = self._membership.members.get(change.member.id, change.member)
        # Only the changes of --force-new-cluster have no proposer.
        if change.action is Action.REMOVE and not change.origin:
            self._expelled.append(self._listed.get(member.id, member))
        self._listed = dict(self._membership.members)
        _log.info(
            self._kept(f"{_DONE[change.action]} {self.name(member.id)}"),
            peer_urls=member.peer_urls,
            votes=member in self._membership.voters,
        )

    def leaderless(self, network: Network | None) -> str:
        """Describe why there is no leader: how many members respond, and why the others do not."""
        if self.abstaining.startswith(OTHER_DATA):
            return f"no leader: {self.abstaining}"
        count = len(self._membership.members)
        missing = self._absent(network) if network else []
        answering = count - len(missing)
        verb = "answers" if answering == 1 else "answer"
        texts = [f"no leader: {answering} of {count} members {verb}"]
        for member in missing:
            assert network
            where = self.name_of(member.id) or f"{member.id:x}"
            reason = self._failure(member, network)
            texts.append(f"no answer from {where} ({', '.join(member.peer_urls)}): {reason}")
        if network and self._is_majority_lost(network):
            texts.append(MAJORITY_LOST)
        if self.abstaining:
            texts.append(f"this member starts no election: {self.abstaining}")
        return "; ".join(texts)

    def warning(self) -> str:
        """Return a warning about other clusters that this member meets; usually empty."""
        texts = []
        if urls := ", ".join(self.other_clusters):
            texts.append(f"{self.listing_flag} reaches another cluster at {urls}")
        if urls := ", ".join(self.calling_clusters):
            texts.append(f"another cluster at {urls} began with the same data, and calls this one")
        return "; ".join((*texts, f"way out: {TWO_CLUSTERS}")) if texts else ""

    def expelled(self) -> list[str]:
        """Name the members that --force-new-cluster removed and that have not been replaced."""
        present = self._membership.members.values()
        names = {each.name for each in present if each.started}
        urls = {url for each in present for url in each.peer_urls}
        return [
            each.name or next(iter(each.peer_urls), f"{each.id:x}")
            for each in self._expelled
            if each.name not in names and urls.isdisjoint(each.peer_urls)
        ]

    def unreachable_seconds(self) -> dict[int, float]:
        """Return the seconds for which each missing member has been unreachable since our start."""
        return {member: self._clock() - since for member, since in self._missing.items()}

    def _is_majority_lost(self, network: Network) -> bool:
        voters = self._membership.voters
        emptied = sum(each.started and network.failure(each.id) == NO_DATA for each in voters)
        return 2 * emptied >= len(voters)

    def _absent(self, network: Network) -> list[Member]:
        return [
            member
            for member in self._membership.in_order()
            if member.id != self._member_id and network.connected_since(member.id) is None
        ]

    def poll(self, leader: int, applied: int, last: int, network: Network | None) -> None:
        """Log lasting conditions: unreachable members, other clusters, and unapplied entries.

        `applied` is the index of the last applied entry, `last` that of the last one in the log.
        """
        now = self._clock()
        for member in self._membership.in_order():
            # Cache each member's name now, so that log lines can still name the member after its
            # removal.
            self.name(member.id)
        if network:
            self._log_missing_members(now, leader, network)
        if not (self.other_clusters or self.calling_clusters):
            self._split = _Lasting()
        elif self._split.is_due(now):
            _log.warn(self._kept(self.warning()))
        self._log_catching_up(now, applied, max(last, self.highest_commit))

    def _log_missing_members(self, now: float, leader: int, network: Network) -> None:
        missing = self._absent(network)
        self._missing = {each.id: self._missing.get(each.id, now) for each in missing}
        if not leader and missing and self._waiting.is_due(now):
            texts = (self._missed(member, now, network) for member in missing)
            _log.warn(self._kept(f"waiting for members: {'; '.join(texts)}"))
        if not leader and self._is_majority_lost(network) and self._lost.is_due(now):
            _log.error(self._kept(MAJORITY_LOST))

    def _missed(self, member: Member, now: float, network: Network) -> str:
        since = time.gmtime(self._time_ns() / 1e9 - (now - self._missing[member.id]))
        when = time.strftime("%H:%M:%S", since)
        where = ", ".join(member.peer_urls)
        reason = self._failure(member, network)
        return f"{self.name(member.id)} at {where} since {when} UTC ({reason})"

    def _failure(self, member: Member, network: Network) -> str:
        """Return the error that keeps a member unreachable, without the member's URL."""
        asked = next(filter(None, map(self.unanswered.get, member.peer_urls)), "not reached yet")
        reason = network.failure(member.id) or asked
        for url in member.peer_urls:
            reason = reason.removeprefix(f"{url}: ")
        return reason

    def _log_catching_up(self, now: float, applied: int, newest: int) -> None:
        if newest - applied >= BEHIND:
            if self._catching_up.is_due(now):
                _log.info(self._kept(f"catching up: {applied} of {newest} entries applied"))
        elif self._catching_up.told:
            _log.info(self._kept(f"caught up: {applied} entries applied"))
            self._catching_up = _Lasting()


class _Lasting:
    """Decides when to log a lasting condition again: at doubling intervals, up to ten minutes."""

    def __init__(self) -> None:
        self.told = False
        self._next = 0.0
        self._pause = POLL_INTERVAL

    def is_due(self, now: float) -> bool:
        """Return whether to log the condition now; if so, schedule the next reminder."""
        if self.told and now < self._next:
            return False
        self._pause = min(2 * self._pause, SILENCE_MAX)
        self._next = now + self._pause
        self.told = True
        return True
