"""The promises that `site` checks, by cluster identity, without using the product's rule.

A member that starts a cluster, or leads without what its cluster has committed, is excused only if
no member that knew better was within earshot. After such an election the identity has two histories
and counts as forked.
"""

from __future__ import annotations

from collections import defaultdict, deque
from typing import TYPE_CHECKING, NamedTuple

from pykvd.pb import rpc_pb2 as rpc
from tests.harness.excuses import skips
from tests.simulation.simulator.raft_checks import Violation

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from pykvd.cluster.node.node import Node
    from pykvd.store.datadir.founding import Bootstrap
    from tests.simulation.simulator.site import Site
    from tests.simulation.simulator.site_machine import Machine, SiteDisk

#: A member that has run and could be reached for so long could have been heard.
EARSHOT_SECONDS = 4.0
#: A member may learn of a cluster while the bootstrap that it has voted for is being finished.
BALLOT_SECONDS = 6.0


class Witness(NamedTuple):
    """What a running member knew at some time."""

    at: float
    node: Node
    identity: str
    applied: int
    members: frozenset[int]


class SiteChecks:
    """Raises Violation."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._cluster_ids: set[int] = set()
        #: The disk on which each member's id has last begun.
        self._begun: dict[tuple[int, int], SiteDisk] = {}
        self._past: dict[Machine, deque[Witness]] = defaultdict(deque)
        #: Elections, until their winners know their identity: the log's end, and who could object.
        self._elections: dict[Node, tuple[Machine, tuple[int, int], list[Witness]]] = {}
        #: Index and term of the last entry that each cluster has applied, and its voters then.
        self._committed: dict[str, tuple[int, int, set[int]]] = {}
        self._replaced: set[str] = set()
        #: The data directories of expelled members, such as those beside which another was forced.
        self._expelled: set[Path] = set()
        self.forked: set[str] = set()
        #: Whether any member has run with less than it had written.
        self.forgetful = False
        #: Whether a disk was lost or exchanged, or a member was told to leave.
        self.has_slip = False
        #: The keys that each cluster has acknowledged, by their revision.
        self.writes: dict[str, dict[int, bytes]] = defaultdict(dict)

    # Who could have been heard

    def look(self) -> None:
        """Note what the members know; those that reach another cluster must say so."""
        now = self._site.scheduler.now
        for machine in self._site.machines:
            past, node = self._past[machine], machine.node
            if past and past[-1].node is not node:
                past.clear()
            if node and self._site.varies:
                self._check_comparisons(machine, node)
            if node and node.local.identity:
                members = frozenset(node.local.membership.members)
                past.append(Witness(now, node, node.local.identity, node.committer.index, members))
            while len(past) > 1 and past[1].at <= now - EARSHOT_SECONDS:
                past.popleft()
        for machine in filter(self._witness, self._site.machines):
            node = machine.node
            for other, said in self._within_earshot(machine):
                if (
                    machine.joins
                    and other in self._site.listed
                    and said.identity != node.local.identity
                ):
                    self._site.counts["other cluster told"] += 1
                    if not node.event_log.warning():
                        raise Violation(f"m{machine.number} is silent about m{other.number}")

    def _check_comparisons(self, machine: Machine, node: Node) -> None:
        if node.local.identity in self.forked:
            return
        # The members of a fork do differ, and a forced survivor keeps the alarm that says so.
        was_forked = any(each in self.forked for each in node.local.former)
        if not was_forked and any(kind == rpc.CORRUPT for _, kind in node.applier.alarms):
            raise Violation(f"m{machine.number} has the alarm CORRUPT, though no data were damaged")
        if kinds := [kind for kind, outcome in machine.monitor.outcomes if outcome == "different"]:
            raise Violation(f"m{machine.number} finds healthy members different by {kinds}")

    def _witness(self, machine: Machine) -> Witness | None:
        past, since = self._past[machine], self._site.scheduler.now - EARSHOT_SECONDS
        is_old = past and past[0].node is machine.node and past[0].at <= since
        return past[0] if is_old and past[0].identity == machine.node.local.identity else None

    def _within_earshot(self, machine: Machine) -> Iterator[tuple[Machine, Witness]]:
        site, node = self._site, machine.node
        known = (
            {url for each in node.local.membership.in_order() for url in each.peer_urls}
            if node
            else ()
        )
        for other in site.machines:
            said = other is not machine and self._witness(other)
            calls = machine.joins and other in site.listed
            is_called = other.joins and machine in site.listed
            is_clear = said and site.is_clear(machine, other, EARSHOT_SECONDS)
            if is_clear and (calls or is_called or other.url in known):
                yield other, said

    # Starting and leading

    def bootstrapped(self, machine: Machine, bootstrap: Bootstrap) -> None:
        """A machine has decided what to start from."""
        disk = machine.disk
        earlier = self._begun.get(bootstrap.identity, disk)
        self._begun[bootstrap.identity] = disk
        if earlier is not disk:
            # A disk from the bootstrap lacks what its id writes on another, whichever comes first.
            disk.is_copy |= (disk.directory / "member" / "founders.json").exists()
            earlier.is_copy |= machine.joins and not earlier.identity
        cluster_id = bootstrap.identity.cluster_id
        is_new = machine.joins and not bootstrap.joining and cluster_id not in self._cluster_ids
        self._cluster_ids.add(cluster_id)
        if is_new and machine.disk.knows_since < self._site.scheduler.now - BALLOT_SECONDS:
            raise Violation(f"m{machine.number} bootstraps a cluster though it knows of another")
        for other, _ in self._within_earshot(machine) if is_new else ():
            raise Violation(f"m{machine.number} bootstraps a cluster beside m{other.number}")

    def forced(self, disk: SiteDisk) -> None:
        self._replaced.add(disk.identity)
        self._expelled |= {each.disk.directory for each in self._site.machines} - {disk.directory}
        disk.identity = ""

    def elected(self, machine: Machine, node: Node) -> None:
        # The end of its log is the entry that begins its term.
        log = node.raft._raft.log
        last = log.last_index - 1, log.term(log.last_index - 1) or 0
        self._elections[node] = machine, last, [said for _, said in self._within_earshot(machine)]
        self._judge_election(node)

    def _judge_election(self, node: Node) -> None:
        if not node.local.identity:
            return
        machine, last, witnesses = self._elections.pop(node)
        index, term, _ = self._committed.get(node.local.identity, (0, 0, None))
        if node.local.identity in self.forked or (last[0] >= index and last[1] >= term):
            return
        if any(
            each.identity == node.local.identity and each.applied > last[0] for each in witnesses
        ):
            raise Violation(f"m{machine.number} leads though a member with more could be heard")
        if self.forgetful and machine.node is node:
            self._site.note(
                "m%d forks cluster %.6s unknowingly", machine.number, node.local.identity
            )
            self._site.counts["forked unknowingly"] += 1
            self.forked.add(node.local.identity)

    def applied(self, node: Node, index: int, term: int) -> None:
        if node in self._elections:
            self._judge_election(node)
        if node.local.identity and index > self._committed.get(node.local.identity, (0,))[0]:
            voters = {each.id for each in node.local.membership.voters}
            self._committed[node.local.identity] = index, term, voters

    def damaged(self, machine: Machine, error: BaseException) -> None:
        """A member stops because the others know better."""
        disk = machine.disk
        self._site.counts["old copy stopped"] += "old copy" in str(error)
        may_lack = disk.is_copy or disk.identity in self.forked or not self._site.layout.joins
        could_not_know = self.forgetful or (machine.shelf and disk.knows_since == float("inf"))
        if not (may_lack or (could_not_know and not disk.identity)):
            machine.loop.fail(Violation(f"m{machine.number} has lost nothing, and stops: {error}"))

    def ended(self, machine: Machine, reason: str) -> None:
        """A member stops, or refuses to start."""
        # A learner that is away is expelled when another member needs its place.
        if reason == "removed" and machine.node and machine.node.local.is_learner:
            self._expelled.add(machine.disk.directory)
        if not (self.has_slip or machine.disk.directory in self._expelled):
            machine.loop.fail(Violation(f"m{machine.number} ends without a slip: {reason}"))

    # Serving

    def serves(self, machine: Machine, node: Node) -> None:
        before, machine.disk.identity = machine.disk.identity, node.local.identity
        # A lone member that meets its clone takes a new identity.
        split = node.local.former[:1] if self._site.visitors and node.local.alone else ()
        if not node.local.identity or before not in ("", node.local.identity, *split):
            raise Violation(
                f"m{machine.number} of {before:.6} now serves {node.local.identity!r:.7}"
            )

    def acknowledged(self, machine: Machine, node: Node, revision: int, key: bytes) -> None:
        self.serves(machine, node)
        is_other = self.writes[node.local.identity].setdefault(revision, key) != key
        if not self._skips("revisions", node) and is_other:
            raise Violation(f"two clusters {node.local.identity:.6} serve revision {revision}")
        known = node.local.membership.members.keys() | node.local.membership.removed
        is_alone = machine.joins and len(node.local.membership.members) == 1
        for other, said in self._within_earshot(machine) if is_alone else ():
            if said.identity == node.local.identity and said.members - known:
                raise Violation(f"m{machine.number} serves alone beside m{other.number}")

    def has_all(self, machine: Machine, node: Node, keys: list[bytes]) -> None:
        lost = [each for each in keys if node.store.get(each) is None]
        if not self._skips("lost writes", node) and lost:
            raise Violation(
                f"cluster {node.local.identity:.6} has lost {lost} at m{machine.number}"
            )

    def _skips(self, check: str, node: Node) -> bool:
        return skips(self._site.counts, check, excused=node.local.identity in self.forked)

    def promised(self) -> set[str]:
        """The clusters that must serve without an operator: most voters have their own disks."""
        site, promised = self._site, set()
        for identity, (*_, voters) in self._committed.items():
            whole = [
                each
                for each in site.machines
                if each.disk.identity == identity
                and each.disk.member_id in voters
                and not each.disk.is_copy
            ]
            can_meet = site.layout.by_name or any(each in site.listed for each in whole)
            if can_meet and 2 * len({each.disk.member_id for each in whole}) > len(voters):
                promised.add(identity)
        return promised - self.forked - self._replaced
