"""A sound cluster of `site` beside clones, strangers, a replaced host and a forced minority.

The rule: a cluster that has a quorum keeps its members, its data and its service, whatever a copy
or a stranger says. Only a forced recovery ends it, also while its members are frozen.
Nothing is excused. Of what ADR 9 says cannot be known, nothing is drawn.
"""

from __future__ import annotations

import sys
from random import Random
from typing import TYPE_CHECKING
from unittest.mock import Mock

from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.site import SERVING_SECONDS, Layout, Site, main, site_of
from tests.simulation.simulator.site_machine import Machine

if TYPE_CHECKING:
    from collections import Counter

#: Long enough for a machine to start, to meet the others, and to do harm.
VISIT_SECONDS = 8.0
VISITS = ("clone", "forced_clone", "cold_forced_clone", "stranger", "replaced_host")
EVENTS = ("restart", "restart_all", "cut_off", "freeze")
#: A majority acknowledges writes for so long behind a cut link, and must stop all the same.
SERVED_SECONDS = 13.0
#: Members that have woken may fail to reach the survivor for so long, and must still stop.
UNREACHABLE_SECONDS = 3.0
#: How long members may take to stop once they can reach the survivor.
STOPPING_SECONDS = 5.0


class Production:
    """The first `size` machines of a site. The others are off, and --join may list them."""

    def __init__(self, site: Site, size: int, token: str = "etcd-cluster") -> None:
        self.site = site
        site.varies = True
        site.machines, site.visitors = site.machines[:size], site.machines[size:]
        self.members, self._spare = site.machines, [*site.visitors]
        #: The visitors that must serve, and of those the ones that began as a copy.
        self.serving: list[Machine] = []
        self.copies: list[Machine] = []
        for machine in self.members:
            machine.options["initial_cluster_token"] = token
            machine.start()
        self.settle()
        self.identity = self.members[0].node.local.identity

    def settle(self) -> None:
        self.site.await_one_cluster()
        self.site.wait(90.0, lambda: all(map(self._has_all_voters, self.members)))
        self.site.wait(1.0)

    def _has_all_voters(self, machine: Machine) -> bool:
        voters = machine.node.local.membership.voters if machine.node else ()
        return sorted(e.peer_urls for e in voters) == sorted((e.url,) for e in self.members)

    # Visitors

    def _visitor(self, **options: object) -> Machine:
        site = self.site
        if self._spare:
            visitor = self._spare.pop(0)
        else:
            visitor = Machine(site, len(site.machines) + len(site.visitors))
            site.visitors.append(visitor)
        visitor.checks, visitor.options = Mock(), options
        return visitor

    def copy_of(self, original: Machine) -> Machine:
        """A machine with the same data and settings, but its own name and address. Both are off."""
        copy = self._visitor(**original.options)
        copy.disk = original.copy_disk()
        return copy

    def clone(self, original: Machine, *, forced: bool = False) -> Machine:
        copy = self.copy_of(original)
        original.start()
        self.settle()
        if self.site.rng.random() < 0.3:
            copy.options["name"] = f"m{original.number}"
        copy.start(forced=forced)
        if forced or len(self.members) == 1:
            self.copies.append(copy)
        return copy

    def forced_clone(self, original: Machine) -> Machine:
        return self.clone(original, forced=True)

    def cold_forced_clone(self, original: Machine) -> Machine:
        """It serves before any member starts, and the original comes last."""
        # To a host that waits without data, this looks like a recovery until the clusters meet.
        waiting = [each for each in self.site.visitors if each.is_on and not each.disk.has_data]
        for machine in (*self.members, *waiting):
            machine.stop()
        copy = self.copy_of(original)
        copy.start(forced=True)
        self.copies.append(copy)
        for machine in (*sorted(self.members, key=lambda each: each is original), *waiting):
            self.site.wait(5.0)
            machine.start()
        return copy

    def stranger(self, _: Machine | None = None) -> Machine:
        visitor = self._visitor(bootstrap_expect=1)
        visitor.options |= {"join": (visitor.name,), "initial_cluster_token": visitor.name}
        visitor.start()
        self.serving.append(visitor)
        return visitor

    def replaced_host(self, member: Machine) -> Machine | None:
        """The member gets a new machine, and then its old one boots."""
        if len(self.members) < 3:
            return None
        old = self.copy_of(member)
        old.options["name"] = f"m{member.number}"
        self.wipe(member)
        old.start()
        return old

    def force_minority(self, member: Machine, *, restarts: bool = False) -> None:
        """A link fails, an operator forces the member behind it, and the link returns.

        The others must stop. With `restarts` the member restarts before the link returns.
        """
        site = self.site
        self._stop_twins(member)
        site.cut([member])
        site.wait(site.rng.uniform(0.0, VISIT_SECONDS))
        member.start(forced=True)
        site.wait(SERVING_SECONDS, lambda: member.serving)
        if restarts:
            self.restart(member)
        site.wait(SERVED_SECONDS + site.rng.uniform(0.0, VISIT_SECONDS))
        site.cut([])
        self._check_expelled(member)

    def force_beside_frozen(
        self, survivor: Machine, *, clocks_ran: bool, unreachable: float = 0.0
    ) -> None:
        """The others freeze under load, an operator forces the survivor, and they wake.

        They must stop, though they reach the survivor only after `unreachable` seconds.
        """
        site = self.site
        old = [each for each in self.members if each is not survivor]
        self._stop_twins(survivor)
        site.freeze(old)
        site.wait(site.rng.uniform(0.1, 2 * VISIT_SECONDS))
        survivor.start(forced=True)
        site.wait(SERVING_SECONDS, lambda: survivor.serving)
        site.wait(site.rng.uniform(0.0, VISIT_SECONDS))
        site.cut([survivor] if unreachable else [])
        site.wake(old, clocks_ran=clocks_ran)
        site.wait(unreachable)
        site.cut([])
        self._check_expelled(survivor)

    def _check_expelled(self, survivor: Machine) -> None:
        old = [each for each in self.members if each is not survivor]
        self.site.wait(STOPPING_SECONDS, lambda: all(each.endings for each in old))
        for each in old:
            if each.endings[:1] != ["removed"]:
                raise Violation(f"m{each.number} goes on beside the survivor: {each.endings}")
        if survivor.endings:
            raise Violation(f"the survivor has ended: {survivor.endings[0]}")

    def _stop_twins(self, member: Machine) -> None:
        """While a member is away, its unforced clone counts as that member (ADR 9)."""
        for visitor in self.site.visitors:
            if visitor.disk.member_id == member.disk.member_id and visitor not in self.copies:
                visitor.stop()

    # What happens in any cluster

    def restart(self, *machines: Machine) -> None:
        for machine in machines:
            machine.stop()
        for machine in machines:
            self.site.wait(self.site.rng.uniform(0.0, 5.0))
            machine.start()

    def restart_all(self, _: Machine | None = None) -> None:
        everyone = [each for each in (*self.members, *self.site.visitors) if each.is_on]
        self.restart(*self.site.rng.sample(everyone, len(everyone)))

    def cut_off(self, member: Machine) -> None:
        """The member reaches only the visitors, and restarts meanwhile."""
        self.site.cut([member, *self.site.visitors])
        self.restart(member)
        self.site.wait(VISIT_SECONDS)
        self.site.cut([])

    def freeze(self, member: Machine) -> None:
        """The member freezes for a while, alone or with any others."""
        site = self.site
        some = [each for each in self.members if each is member or site.rng.random() < 0.7]
        site.freeze(some)
        site.wait(site.rng.uniform(0.1, 2 * VISIT_SECONDS))
        site.wake(some, clocks_ran=site.rng.random() < 0.5)

    def wipe(self, member: Machine) -> None:
        if len(self.members) >= 3:
            member.stop()
            member.disk = self.site.new_disk()
            member.start()
            self.settle()

    def check(self) -> None:
        """The site's clients check the data."""
        self.site.wait(VISIT_SECONDS)
        self.site.wait(SERVING_SECONDS, lambda: not self._fault())
        if fault := self._fault():
            raise Violation(fault)
        self.site.await_one_cluster()

    def _fault(self) -> str:
        for each in self.members:
            if each.endings:
                return f"m{each.number} has ended: {each.endings[0]}"
            if not self._has_all_voters(each) or each.node.local.identity != self.identity:
                return f"m{each.number} has other members than before"
            hears_copy = self.copies and each in self.site.listed
            if hears_copy and not each.node.event_log.warning():
                return f"m{each.number} is silent about a copy"
        for each in self.site.visitors:
            if each.serving != (each in (*self.serving, *self.copies)):
                return f"m{each.number} {'serves' if each.serving else 'does not serve'}"
            if each.serving and each.node.local.identity == self.identity:
                return f"m{each.number} serves as the first cluster"
            if each in self.copies and not each.node.event_log.warning():
                return f"m{each.number} is silent about the first cluster"
        return ""


def run_second_cluster(seed: int) -> Counter[str]:
    """Run one seed; returns what happened how often. Raises SeedFailed."""
    rng = Random(f"{seed}/second")
    size = rng.choice((1, 3, 3, 5))
    listed = rng.choice((min(size, 3), size + 1, size + 2))
    layout = Layout(max(size, listed), True, listed, rng.random() < 0.3, size == 1)
    with site_of(seed, layout) as site:
        production = Production(site, size, rng.choice(("etcd-cluster", "production")))
        for visit in rng.choices(VISITS, k=2):
            for event in (visit, *rng.sample((*EVENTS, "wipe"), 2)):
                member = rng.choice(production.members)
                site.note("%s m%d", event, member.number)
                site.counts[event] += 1
                getattr(production, event)(member)
                production.check()
        if size > 1:
            rng.choice((_end_with_forced_minority, _end_with_recovery))(production, rng)
    return site.counts


def _end_with_forced_minority(production: Production, rng: Random) -> None:
    site, member = production.site, rng.choice(production.members)
    site.note("force_minority m%d", member.number)
    site.counts["force_minority"] += 1
    production.force_minority(member, restarts=rng.random() < 0.3)


def _end_with_recovery(production: Production, rng: Random) -> None:
    site, survivor = production.site, rng.choice(production.members)
    clocks_ran = rng.random() < 0.5
    unreachable = rng.choice((0.0, rng.uniform(0.0, UNREACHABLE_SECONDS)))
    site.note("force_beside_frozen m%d %s %.1f", survivor.number, clocks_ran, unreachable)
    site.counts["force_beside_frozen"] += 1
    production.force_beside_frozen(survivor, clocks_ran=clocks_ran, unreachable=unreachable)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:]), run_second_cluster))
