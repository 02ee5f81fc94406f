"""Machines that lose any number of disks, get old ones back, come, go and change their addresses.

`World` has one history and never loses a majority. Here clusters end and others begin;
`site_checks` has what must hold meanwhile. In the end a cluster that has kept its majority must
serve by itself; then an operator follows the manual, and all machines must serve one cluster.

Each start has its own flags (`site_flags`), and machines freeze and wake. Some runs draw nothing
else but restarts, moves, cut links and one forced recovery: there only an expelled member may end.
"""

from __future__ import annotations

import asyncio
import socket
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple
from unittest.mock import patch

from pykvd.cluster.autopilot.startup_policy import LISTEN
from pykvd.cluster.discovery import survey
from pykvd.common import clock_revisions
from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.forming.peer_poller import CALM_INTERVAL
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.known_cluster import KnownCluster
from tests.harness.excuses import skips
from tests.harness.server import memory_directory
from tests.simulation.simulator.clocks import REVISION_EPOCH_NS
from tests.simulation.simulator.disk import DiskSpeed
from tests.simulation.simulator.loop import Scheduler
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import SeedFailed, quiet_logs
from tests.simulation.simulator.site_checks import SiteChecks
from tests.simulation.simulator.site_flags import LONGEST_ELECTION_SECONDS
from tests.simulation.simulator.site_machine import Machine, SiteDisk

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

TROUBLE_SECONDS = 35.0
#: How long a majority may take to serve: it surveys its peers, listens for another cluster, and
#: holds up to five elections of at most two timeouts each.
SERVING_SECONDS = CALM_INTERVAL + survey.TIMEOUT + LISTEN + 5 * 2 * LONGEST_ELECTION_SECONDS
#: How long the operator then waits for all machines to join.
RECOVERY_SECONDS = 120.0
#: The share of random runs in which no disk is lost or exchanged, and no member leaves.
INNOCENT_SHARE = 0.3
#: The share of clients that take a lease shorter than any member's minimum.
LEASE_SHARE = 0.2
#: Where Debian puts a machine's own name; a call there does not pass the check of certificates.
LOOPBACK = "127.0.1.1"


class Layout(NamedTuple):
    """How the machines are set up."""

    size: int = 5
    joins: bool = True
    """Whether they have --join rather than --initial-cluster."""
    listed: int = 3
    """How many machines --join names; 0 stands for one name with the addresses of all."""
    by_name: bool = False
    """Whether they advertise names. Each then finds its own on the loopback, the others' twice."""
    grows: bool = False
    """Whether the first begins alone, with --bootstrap-expect=1."""

    @classmethod
    def drawn(cls, rng: Random) -> Layout:
        size = rng.choice((3, 4, 5, 5))
        if rng.random() < 0.25:
            return cls(size, joins=False, by_name=True)
        listed = rng.choice((0, 3, 3))
        return cls(size, True, listed, bool(listed) and rng.random() < 0.4, rng.random() < 0.4)


class Site:
    """One run."""

    def __init__(self, seed: int, home: Path, layout: Layout | None = None) -> None:
        self.rng = rng = Random(f"{seed}/site")
        self.scheduler = Scheduler()
        self.counts: Counter[str] = Counter()
        self.trace: list[str] = []
        self.layout = layout or Layout.drawn(rng)
        self.snapshot_count = rng.choice((10, 1000))
        #: Whether each start draws its flags, and the members compare their data without an alarm.
        self.varies = not layout
        self.expected = 1 if self.layout.grows else 3
        self.checks = SiteChecks(self)
        self._is_innocent = not layout and rng.random() < INNOCENT_SHARE
        self.checks.has_slip = not self._is_innocent
        self._loss = 0.0 if layout else rng.choice((0.0, 0.0, 0.02))
        #: How likely applying is to pause at each chance.
        self.pauses = 0.0 if layout else Random(f"{seed}/pauses").choice((0.0, 0.0, 0.2))
        self.has_clients = True
        self._home = home
        self._numbers = count(1)
        self._cut_off: set[Machine] = set()
        #: When a call between two machines last could not pass.
        self._disturbed: dict[frozenset[Machine], float] = {}
        #: When each machine last had a write acknowledged, and by which cluster.
        self._served: dict[Machine, tuple[float, str]] = {}
        self.machines = [Machine(self, number) for number in range(self.layout.size)]
        #: Machines on the same network that no client uses.
        self.visitors: list[Machine] = []
        self.listed = self.machines[: self.layout.listed or None]
        self.join = (
            tuple(each.name for each in self.listed) if self.layout.listed else ("all.test",)
        )

    def note(self, text: str, *values: object) -> None:
        self.trace.append(f"{self.scheduler.now:8.3f}  {text % values}")

    def new_address(self) -> str:
        return "10.0.{}.{}".format(*divmod(next(self._numbers), 256))

    def new_disk(self) -> SiteDisk:
        return SiteDisk(self._home / str(next(self._numbers)), self.rng, DiskSpeed(), None)

    # The network

    def at(self, url: str) -> Machine | None:
        host = url[len("http://") : -len(":2380")]
        for each in (*self.machines, *self.visitors):
            if each.is_on and host in (each.address, each.name, f"[fd00::{each.number}]"):
                return each
        return None

    def _resolve(self, name: str, *_: object, **__: object) -> list[tuple[tuple[str]]]:
        """As `socket.getaddrinfo`."""
        named = [e for e in (*self.machines, *self.visitors) if name in (e.name, "all.test")]
        hosts = [each.address for each in named]
        if self.layout.by_name:
            is_own = named == [asyncio.get_running_loop().owner]
            hosts = [LOOPBACK] if is_own else [*hosts, f"fd00::{named[0].number}"]
        return [((host,),) for host in hosts]

    def passes(self, source: Machine, target: Machine) -> bool:
        return (source in self._cut_off) == (target in self._cut_off)

    def is_clear(self, one: Machine, other: Machine, seconds: float) -> bool:
        """Whether all calls between the two could pass for so long."""
        disturbed = self._disturbed.get(frozenset((one, other)), -seconds)
        if one.loop.is_frozen or other.loop.is_frozen:
            return False
        return self.passes(one, other) and disturbed <= self.scheduler.now - seconds

    def send(
        self,
        source: Machine,
        target: Machine,
        arrive: Callable[[], object],
        *,
        is_call: bool = False,
    ) -> None:
        if self.passes(source, target) and self.rng.random() >= self._loss:
            self.scheduler.after(self.rng.uniform(0.001, 0.02), arrive)
        elif is_call:
            self._disturbed[frozenset((source, target))] = self.scheduler.now

    def cut(self, some: list[Machine]) -> None:
        """Cut these off from the others, in place of those that are."""
        for one in self._cut_off:
            for other in set(self.machines) - self._cut_off:
                self._disturbed[frozenset((one, other))] = self.scheduler.now
        self._cut_off = set(some)

    def freeze(self, some: list[Machine]) -> None:
        """These freeze within a moment, each with writes in flight."""
        for machine in some:
            self._write_at(machine)
            self.scheduler.after(self.rng.uniform(0.0, 0.04), machine.loop.freeze)

    def wake(self, some: list[Machine], *, clocks_ran: bool) -> None:
        """These wake, and clients write to them at once."""
        for machine in some:
            machine.loop.wake(clocks_ran=clocks_ran)
            self._write_at(machine)
            for other in self.machines:
                self._disturbed[frozenset((machine, other))] = self.scheduler.now

    async def ask(self, url: str, path: str, payload: bytes, limit: float, **_: object) -> bytes:
        """As `pykvd.cluster.peer.ask`."""
        loop: Any = asyncio.get_running_loop()
        source, target, answer = loop.owner, self.at(url), loop.create_future()
        if target is None:
            raise ConnectionRefusedError(111, "Connection refused")
        caller, called = source.node, target.node

        def serve() -> None:
            target.meet(caller)
            target.reply(target.serve(path, payload), source, answer)

        self.send(source, target, partial(target.loop.run, serve), is_call=True)
        async with asyncio.timeout(limit):
            data = await answer
        source.meet(called)
        return data

    def _patches(self) -> dict[str, object]:
        async def at_once(work: Callable[..., object], *arguments: object) -> object:
            return work(*arguments)

        resolver = SimpleNamespace(getaddrinfo=self._resolve, SOCK_STREAM=socket.SOCK_STREAM)
        return {
            # First: imported under the next patch, the module would keep the replacement.
            "pykvd.cluster.discovery.survey.ask": self.ask,
            "pykvd.cluster.peer.ask": self.ask,
            "pykvd.cluster.discovery.survey.socket": resolver,
            "pykvd.cluster.discovery.acceptor.secrets.token_hex": lambda size: self.rng.randbytes(
                size
            ).hex(),
            "pykvd.cluster.maintenance.autopilot.member_id": lambda *_: self.rng.getrandbits(63),
            "pykvd.server.forming.addresses.look_up": lambda _: {},
            "pykvd.cluster.discovery.survey.in_thread": at_once,
            "pykvd.server.forming.resolving.in_thread": at_once,
            "asyncio.to_thread": at_once,
        }

    # Clients

    def _use(self) -> None:
        self.scheduler.after(0.7, self._use)
        self.checks.look()
        if serving := [each for each in self.machines if each.serving]:
            self._write_at(self.rng.choice(serving))
        if len(serving) >= 3:
            self.expected = 3  # as the manual says

    def _write_at(self, machine: Machine) -> None:
        if machine.serving and self.has_clients:
            machine.loop.run(lambda: machine.loop.create_task(self._client(machine)))

    async def _client(self, machine: Machine) -> None:
        node, checks, key = machine.network.node, self.checks, b"%d" % next(self._numbers)
        try:
            checks.serves(machine, node)
            response = await node.writes.proposals.execute(Command.PUT, rpc.PutRequest(key=key))
            revision = rpc.PutResponse.FromString(response).header.revision
            checks.acknowledged(machine, node, revision, key)
            self._served[machine] = self.scheduler.now, node.local.identity
            before = list(checks.writes[node.local.identity].values())
            await node.reads.read_barrier()
            checks.has_all(machine, node, before)
            if self.varies and self.rng.random() < LEASE_SHARE:
                lease = rpc.LeaseGrantRequest(ID=int(key), TTL=1)
                await node.writes.proposals.execute(Command.LEASE_GRANT, lease)
        except RpcError:
            pass
        except Violation as violation:
            machine.loop.fail(violation)

    def serving_since(self, when: float) -> dict[Machine, str]:
        """The machines that have acknowledged a write since then, and their clusters."""
        return {each: cluster for each, (at, cluster) in self._served.items() if at > when}

    # What goes wrong

    def _trouble(self) -> None:
        if self.scheduler.now > TROUBLE_SECONDS:
            return
        self.scheduler.after(self.rng.expovariate(1 / 4), self._trouble)
        some = self.rng.sample(self.machines, self.rng.randint(1, len(self.machines)))
        kind = self.rng.choice(self._kinds_of_trouble())
        self.note("%s %s", kind.__name__, [each.number for each in some])
        self.counts[kind.__name__] += 1
        kind(some)

    def _kinds_of_trouble(self) -> list[Callable[[list[Machine]], None]]:
        kinds = [self._restart, self._cut, self._freeze]
        kinds += [self._move] * (not self.layout.by_name)
        if self._is_innocent:
            return kinds + [self._force_beside_frozen] * (not self.counts["_force_beside_frozen"])
        kinds += [self._lose_disks, self._return_disks, self._return_disks, self._scale_down]
        kinds += [self._force, self._force_beside_frozen, self._copy_disks, self._lose_listed]
        return kinds + [self._shrink] * self.layout.joins

    def _freeze(self, some: list[Machine], shortest: float = 0.1) -> None:
        self.freeze(some)
        wake = partial(self.wake, some, clocks_ran=self.rng.random() < 0.5)
        self.scheduler.after(self.rng.uniform(shortest, 15.0), wake)

    def _force_beside_frozen(self, some: list[Machine]) -> None:
        """All but one freeze, and an operator forces that one."""
        self._freeze([each for each in self.machines if each is not some[0]], 8.0)
        self._force(some)

    def _restart(self, some: list[Machine], longest: float = 3.0) -> None:
        for machine in some:
            machine.stop()
            delay = self.rng.uniform(0.0, longest)
            self.scheduler.after(delay, lambda m=machine: m.is_on or m.start())

    def _lose_disks(self, some: list[Machine]) -> None:
        self._restart(some)
        self.checks.forgetful |= not self.layout.joins
        for machine in some:
            machine.shelf.append(machine.disk)
            machine.disk = self.new_disk()

    def _lose_listed(self, _: list[Machine]) -> None:
        """The survivors are those that --join does not name."""
        self._lose_disks(self.machines[:3])
        if not self.layout.by_name and self.rng.random() < 0.5:
            self._move(self.machines[:3])

    def _scale_down(self, some: list[Machine]) -> None:
        """These stay away for long with their disks, and the others lose theirs."""
        self._restart(some, 15.0)
        self._lose_disks([each for each in self.machines if each not in some])

    def _shrink(self, some: list[Machine]) -> None:
        """These leave one after the other, and come back later as new members."""
        for turn, machine in enumerate(some):
            self.scheduler.after(turn * 0.7, machine.leave)
            self.scheduler.after(turn * 0.7 + 0.5, partial(self._restart, [machine], 12.0))

    def _copy_disks(self, some: list[Machine]) -> None:
        self._restart(some, 1.0)
        for machine in some:
            machine.shelf.append(machine.copy_disk())

    def _return_disks(self, some: list[Machine]) -> None:
        some = [each for each in some if each.shelf]
        self._restart(some)
        for machine in some:
            machine.disk = machine.shelf.pop(self.rng.randrange(len(machine.shelf)))
            self.checks.forgetful |= machine.disk.is_copy
            for other in machine.shelf:  # which of two disks of a member is the older can change
                other.is_copy |= other.member_id == machine.disk.member_id

    def _cut(self, some: list[Machine]) -> None:
        self.cut(some)
        self.scheduler.after(self.rng.uniform(1.0, 10.0), partial(self.cut, []))

    def _move(self, some: list[Machine]) -> None:
        self._restart(some)
        for machine in some:
            machine.address = self.new_address()

    def _force(self, some: list[Machine]) -> None:
        """An operator takes the others for lost, rightly or not."""
        if some[0].disk.identity:
            some[0].stop()
            self.scheduler.after(self.rng.uniform(0.0, 8.0), partial(self._start_forced, some[0]))

    @staticmethod
    def _start_forced(machine: Machine) -> None:
        machine.start(forced=bool(machine.disk.identity))

    # The operator in the end

    def wait(self, seconds: float, until: Callable[[], object] = bool) -> None:
        """Let so much time pass, or less if something comes true."""
        end = self.scheduler.now + seconds
        while not until() and self.scheduler.now < end:
            self.scheduler.run(self.scheduler.now + 0.1)

    def _is_trouble_over(self) -> bool:
        all_run = all(each.is_on and not each.loop.is_frozen for each in self.machines)
        return all_run and not self._cut_off

    def _await_promises(self) -> set[str]:
        """Wait for the clusters that serve by themselves, and return them."""
        self._loss = 0.0
        self.wait(16.0, self._is_trouble_over)
        self.wait(6.0)
        begun = self.scheduler.now

        def missing() -> set[str]:
            return self.checks.promised() - set(self.serving_since(begun).values())

        self.wait(2.0)
        self.wait(SERVING_SECONDS, lambda: not missing())
        if missing():
            raise Violation(f"cluster {min(missing()):.6} has its majority and does not serve")
        return self.checks.promised()

    def recover(self, kept: str = "") -> None:
        """Keep a cluster, or else force one on any survivor; delete the data of all others."""
        self.checks.has_slip = True  # the operator tries survivors, and deletes data
        others = [each for each in self.machines if not kept or each.disk.identity != kept]
        self.rng.shuffle(others)
        was_static = not self.machines[0].joins
        for machine in self.machines:
            machine.joins = True
        stale = [each for each in others if each.disk.has_data]
        for machine in stale:
            machine.stop()
        if not kept and (survivor := next(filter(self._can_be_forced, stale), None)):
            # Some may have joined a survivor that was tried before.
            stale = [each for each in others if each.disk.has_data and each is not survivor]
            self.counts["recovered by force"] += 1
            self.counts["forced outside the list"] += survivor not in self.listed
        elif not kept:
            stale = others  # all data are gone, and so is `cluster-seen` now
        for machine in stale:
            machine.stop()
            machine.disk = self.new_disk()
        for machine in self.machines:
            if was_static or not machine.is_on:
                machine.start()
        begun = self.scheduler.now
        self.wait(RECOVERY_SECONDS, partial(self._is_whole, begun))
        # Only the operator knows that a successor, or the cluster before a copy, is gone (ADR 9).
        asking = [each for each in self.machines if "this member was removed" in each.waiting_for]
        if skips(self.counts, "joins without help", excused=asking):
            for machine in asking:
                machine.follow_advice()
            self.await_one_cluster()
        else:
            self._check_whole(begun)

    def await_one_cluster(self) -> None:
        begun = self.scheduler.now
        self.wait(RECOVERY_SECONDS, partial(self._is_whole, begun))
        self._check_whole(begun)

    def _is_whole(self, begun: float) -> bool:
        serving = self.serving_since(begun)
        return len(serving) == len(self.machines) and len(set(serving.values())) == 1

    def _check_whole(self, begun: float) -> None:
        if not self._is_whole(begun):
            serving = {each.number: at[:6] for each, at in self.serving_since(begun).items()}
            raise Violation(f"after the recovery these serve: {serving}")

    def _can_be_forced(self, machine: Machine) -> bool:
        if not machine.disk.identity:
            return False
        machine.start(forced=True)
        self.wait(10.0, lambda: machine.serving)
        node = machine.node
        # A survivor of a fork may have the alarm CORRUPT, and then takes no writes.
        if not machine.serving or node.local.identity in self.checks.forked or node.applier.alarms:
            machine.stop()
        return machine.serving

    @contextmanager
    def powered(self) -> Iterator[None]:
        """Clients are at work; the machines are for the caller to start."""
        with ExitStack() as exits:
            exits.enter_context(quiet_logs())
            for name, value in self._patches().items():
                exits.enter_context(patch(name, value))
            exits.callback(lambda: [each.stop() for each in (*self.machines, *self.visitors)])
            self._use()
            yield

    def live(self) -> None:
        """A random life. Raises Violation."""
        first, *rest = self.machines
        first.start()
        if self.layout.grows:
            self.wait(5.0)
            self._copy_disks([first])
        self._restart(rest, 8.0 if self.layout.grows else 0.0)
        self.scheduler.after(self.rng.choice((0.5, 3.3, 12.0, 12.0)), self._trouble)
        self.scheduler.run(TROUBLE_SECONDS + 3.0)
        serving = self._await_promises()
        self.counts["served by itself"] += bool(serving)
        self.counts["bootstrap withheld"] += any(
            not each.disk.has_data and KnownCluster(each.disk.directory / "member").refusal()
            for each in self.machines
        )
        self.recover(min(serving, default=""))
        self.counts["clusters"] += len(self.checks.writes)


@contextmanager
def site_of(seed: int = 0, layout: Layout | None = None) -> Iterator[Site]:
    """A site whose machines are still off. Raises SeedFailed, with the last events."""
    with memory_directory() as home, patch.object(clock_revisions, "_EPOCH_NS", REVISION_EPOCH_NS):
        site = Site(seed, home, layout)
        try:
            with site.powered():
                yield site
        except Exception as error:
            lines = "\n".join((str(site.layout), *site.trace[-80:]))
            raise SeedFailed(f"seed {seed}: {type(error).__name__}: {error}\n{lines}") from error


def run_site(seed: int) -> Counter[str]:
    """Run one seed; returns what happened how often. Raises SeedFailed."""
    with site_of(seed) as site:
        site.live()
    return site.counts


def main(first: int, number: int, run: Callable[[int], Counter[str]] = run_site) -> int:
    """Run so many seeds; returns the exit status. A single one shows its last events."""
    total: Counter[str] = Counter()
    failed = 0
    for done, seed in enumerate(range(first, first + number), 1):
        try:
            total += run(seed)
        except SeedFailed as failure:
            failed += 1
            print(failure if number == 1 else str(failure).splitlines()[0])
        if done % 50 == 0 or done == number:
            print(f"{failed} of {done} seeds failed", flush=True)
    print(dict(total))
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
