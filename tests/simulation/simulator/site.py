"""Machines that lose any number of disks, get old ones back, and change their addresses.

`World` has one history and never loses a majority. Here clusters end and others begin, so the
checks are by cluster identity: no two clusters of one identity serve, a cluster never loses a write
that it acknowledged, no disk changes its cluster, and no member that knows of a cluster bootstraps
another. In the end an operator follows the manual, and all machines must serve one cluster.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from pykvd import Config
from pykvd.cluster.discovery.join_addresses import JoinAddress
from pykvd.cluster.maintenance.autopilot import Autopilot
from pykvd.cluster.node.feature_level import random_identity
from pykvd.cluster.node.force_new_cluster import RemovedMemberError, expel_others
from pykvd.cluster.node.machine import Machine as Clocks
from pykvd.cluster.node.node import Node
from pykvd.cluster.peer import wire
from pykvd.common.errors import Code, RpcError
from pykvd.config.urls import URL
from pykvd.pb import rpc_pb2 as rpc
from pykvd.raft import InvariantError
from pykvd.server.addresses import Addresses
from pykvd.server.bootstrap import BootstrapError, bootstrap_member, confirm_new
from pykvd.server.running import node_config
from pykvd.store.apply.commands import Command
from pykvd.store.datadir.known_cluster import KnownCluster
from pykvd.store.membership import Member
from tests.harness.server import memory_directory
from tests.simulation.simulator.disk import Disk, DiskSpeed, SimulatedWalWriter
from tests.simulation.simulator.loop import ProcessLoop, Scheduler
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.run import SeedFailed, quiet_logs
from tests.simulation.simulator.site_network import SiteNetwork

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from pathlib import Path

    from pykvd.store.datadir.storage import Bootstrap

TROUBLE_SECONDS = 50.0
#: How long the operator waits for a cluster to serve by itself, and then for all to join it.
PATIENCE_SECONDS = 15.0
RECOVERY_SECONDS = 120.0
#: A member may learn of a cluster while the bootstrap that it has voted for is being finished.
BALLOT_SECONDS = 6.0
NO_OBSERVER = SimpleNamespace(submitted=lambda _: None, reported=lambda _: None)


class SiteDisk(Disk):
    """A disk, with what the checks know of it."""

    #: The identity of the cluster that it has served.
    identity = ""
    #: Since when a member without data on it has known of a cluster with data.
    knows_since = float("inf")

    @property
    def has_data(self) -> bool:
        return (self.directory / "member" / "db").exists()


class Machine:
    """One machine, whose server a supervisor starts again when it ends."""

    def __init__(self, site: Site, number: int) -> None:
        self.site = site
        self.number = number
        self.url = site.new_url()
        self.disk = site.new_disk()
        #: Disks that were taken out and may come back.
        self.shelf: list[SiteDisk] = []
        self.joins = site.joins
        self.is_on = False
        self.loop = self._new_loop()
        self.network: SiteNetwork | None = None
        self.serving = False
        self._unary: Mapping[str, Any] = {}
        self._streams: Mapping[str, Any] = {}

    def _new_loop(self) -> ProcessLoop:
        loop = ProcessLoop(self.site.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        loop.owner = self
        return loop

    def _config(self) -> Config:
        listed = ",".join(f"m{each.number}={each.url}" for each in self.site.machines)
        joining = {"join": ("members.test",), "bootstrap_expect": 3, "max_learners": 2}
        return Config(
            name=f"m{self.number}",
            data_dir=str(self.disk.directory),
            initial_advertise_peer_urls=(URL.parse(self.url),),
            heartbeat_interval=200,
            election_timeout=1200,
            stabilization_time=1.0,
            snapshot_count=self.site.snapshot_count,
            snapshot_catchup_entries=5,
            **(joining if self.joins else {"initial_cluster": listed}),
        )

    # Life

    def start(self, *, forced: bool = False) -> None:
        self.stop()
        self.site.note("m%d starts%s", self.number, " with --force-new-cluster" * forced)
        self.is_on, self.loop = True, self._new_loop()
        self.loop.run(lambda: self.loop.create_task(self._live(forced)))

    def stop(self) -> None:
        """Power off."""
        self.loop.kill()
        self.is_on = self.serving = False
        self.network, self._unary, self._streams = None, {}, {}
        if self.disk.storage:
            self.disk.crash()

    def _end(self, reason: str, *, sets_aside: bool = False) -> None:
        """The process exits, and is started again."""
        loop = self.loop

        def restart() -> None:
            if self.loop is not loop or not self.is_on:
                return
            self.stop()
            if sets_aside:
                self.disk = self.site.new_disk()
                (self.disk.directory / "member.set-aside-1").mkdir(parents=True)
            self.start()

        self.site.note("m%d ends: %s", self.number, reason)
        self.serving = False
        self.site.scheduler.after(2.0, restart)

    def _failed(self, error: BaseException) -> None:
        # A static founder that lost its disk before its name was published: the product stops too.
        if isinstance(error, InvariantError) and not self.joins and not self.disk.identity:
            self._end("its log does not fit the others'")
        else:
            self.loop.fail(error)

    async def _live(self, forced: bool) -> None:
        try:
            await self._start(self._config(), forced)
        except (BootstrapError, RemovedMemberError, RpcError) as error:
            self._end(str(error)[:70])
        except Exception as error:  # noqa: BLE001 - it ends the run
            self.loop.fail(error)

    async def _start(self, config: Config, forced: bool) -> None:
        disk, loop, rng = self.disk, self.loop, self.site.rng
        disk.bootstrap = await bootstrap_member(config, None, self._answering)
        if disk.bootstrap:
            self.site.bootstrapped(self, disk.bootstrap)
        storage = disk.open(loop)
        if forced:
            expel_others(storage, random_identity(rng))
            disk.identity = ""
        node = Node(
            node_config(config, {}),
            storage,
            make_network=partial(SiteNetwork, self),
            on_failure=self._failed,
            on_removed=lambda: self._end("removed", sets_aside=self.joins),
            log_writer=lambda wal, failed: SimulatedWalWriter(wal, disk, NO_OBSERVER, failed),
            machine=Clocks(loop.time_of_day, lambda: round(loop.time() * 1e9), loop.time, rng),
        )
        self.network = node.network
        autopilot, addresses = Autopilot(node, config, None), Addresses(node, config, None)
        if len(storage.conf_state.members()) > 1:
            await confirm_new(storage, None)
        addresses.find_others()
        await node.start()
        autopilot.start()
        addresses.record_own()
        self.serving = True
        self.site.note("m%d serves cluster %.6s", self.number, node.identity)

    @asynccontextmanager
    async def _answering(self, unary: Mapping[str, Any], streams: Mapping[str, Any]) -> Any:
        self._unary, self._streams = unary, streams
        yield
        self._unary, self._streams = {}, {}

    # Calls of others

    def called(self, greeting: wire.Handshake, caller: Node) -> None:
        """A member takes this machine, which has no data, for its peer."""
        if handler := self._streams.get(wire.STREAM):
            if caller.identity:
                self.learn_of_a_cluster()
            with suppress(RpcError):
                handler(SimpleNamespace(metadata=dict(greeting.metadata())))

    def learn_of_a_cluster(self) -> None:
        if self._unary:
            self.disk.knows_since = min(self.disk.knows_since, self.site.scheduler.now)

    async def serve(self, path: str, payload: bytes) -> bytes:
        if self.network and path == wire.MEMBERS:
            return self.network.list_members(payload)
        if self.network and path == wire.JOIN:
            return await self.network.node.forwarded("join", payload)
        if path not in self._unary:
            raise RpcError(Code.UNIMPLEMENTED, "unknown method")
        return self._unary[path](None, payload)

    def reply(self, work: Awaitable[bytes], caller: Machine, answer: asyncio.Future[bytes]) -> None:
        """Run `work`, and send its outcome to the caller's `answer`."""

        async def run() -> None:
            try:
                settle = partial(answer.set_result, await work)
            except RpcError as error:
                settle = partial(answer.set_exception, error)
            arrive = partial(answer.get_loop().run, lambda: answer.done() or settle())
            self.site.send(self, caller, arrive)

        self.loop.create_task(run())


class Site:
    """One run."""

    def __init__(self, seed: int, home: Path) -> None:
        self.rng = rng = Random(f"{seed}/site")
        self.scheduler = Scheduler()
        self.counts: Counter[str] = Counter()
        self.trace: list[str] = []
        self.joins = rng.random() < 0.6
        self.snapshot_count = rng.choice((10, 1000))
        self._loss = rng.choice((0.0, 0.0, 0.02))
        self._home = home
        self._numbers = count(1)
        self._cut_off: set[Machine] = set()
        self._cluster_ids: set[int] = set()
        #: The keys that each cluster has acknowledged, by their revision.
        self._writes: dict[str, dict[int, bytes]] = defaultdict(dict)
        #: When each machine last had a write acknowledged, and by which cluster.
        self._served: dict[Machine, tuple[float, str]] = {}
        self.machines = [Machine(self, number) for number in range(rng.choice((3, 4, 5, 5)))]

    def note(self, text: str, *values: object) -> None:
        self.trace.append(f"{self.scheduler.now:8.3f}  {text % values}")

    def new_url(self) -> str:
        return f"http://10.0.0.{next(self._numbers)}:2380"

    def new_disk(self) -> SiteDisk:
        return SiteDisk(self._home / str(next(self._numbers)), self.rng, DiskSpeed(), None)

    # The network

    def at(self, url: str) -> Machine | None:
        return next((each for each in self.machines if each.url == url and each.is_on), None)

    def passes(self, source: Machine, target: Machine) -> bool:
        return (source in self._cut_off) == (target in self._cut_off)

    def send(self, source: Machine, target: Machine, arrive: Callable[[], object]) -> None:
        if self.passes(source, target) and self.rng.random() >= self._loss:
            self.scheduler.after(self.rng.uniform(0.001, 0.02), arrive)

    async def ask(self, url: str, path: str, payload: bytes, limit: float, **_: object) -> bytes:
        """As `pykvd.cluster.peer.ask`."""
        loop: Any = asyncio.get_running_loop()
        source, target, answer = loop.owner, self.at(url), loop.create_future()
        if target is None:
            raise ConnectionRefusedError(111, "Connection refused")
        arrive = partial(
            target.loop.run, lambda: target.reply(target.serve(path, payload), source, answer)
        )
        self.send(source, target, arrive)
        async with asyncio.timeout(limit):
            data = await answer
        if path == wire.MEMBERS and any(
            Member.decode(each).started for each in wire.decode_members(data)[1]
        ):
            source.learn_of_a_cluster()
        return data

    def _patches(self) -> dict[str, object]:
        async def places(*_: object) -> list[JoinAddress]:
            return [JoinAddress(each.url, "") for each in self.machines]

        async def at_once(work: Callable[..., object], *arguments: object) -> object:
            return work(*arguments)

        return {
            "pykvd.cluster.peer.ask": self.ask,
            "pykvd.cluster.peer.joining.ask": self.ask,
            "pykvd.cluster.discovery.join_loop.ask": self.ask,
            "pykvd.cluster.discovery.join_loop.find_addresses": places,
            "pykvd.cluster.discovery.join_addresses.find_addresses": places,
            "pykvd.cluster.discovery.acceptor.secrets.token_hex": lambda size: self.rng.randbytes(
                size
            ).hex(),
            "pykvd.cluster.maintenance.autopilot.member_id": lambda *_: self.rng.getrandbits(63),
            "pykvd.server.addresses.look_up": lambda _: {},
            "asyncio.to_thread": at_once,
        }

    # Checks

    def bootstrapped(self, machine: Machine, bootstrap: Bootstrap) -> None:
        """A machine has decided what to start from."""
        cluster_id = bootstrap.identity.cluster_id
        is_new = machine.joins and not bootstrap.joining and cluster_id not in self._cluster_ids
        self._cluster_ids.add(cluster_id)
        if is_new and machine.disk.knows_since < self.scheduler.now - BALLOT_SECONDS:
            raise Violation(f"m{machine.number} bootstraps a cluster though it knows of another")

    def _use(self) -> None:
        self.scheduler.after(0.3, self._use)
        machine = self.rng.choice(self.machines)
        if machine.serving:
            machine.loop.run(lambda: machine.loop.create_task(self._client(machine)))

    async def _client(self, machine: Machine) -> None:
        try:
            await self._write_and_read(machine)
        except RpcError:
            pass
        except Violation as violation:
            machine.loop.fail(violation)

    async def _write_and_read(self, machine: Machine) -> None:
        node, key = machine.network.node, b"%d" % next(self._numbers)
        self._check_identity(machine, node)
        response = await node.execute(Command.PUT, rpc.PutRequest(key=key))
        revision = rpc.PutResponse.FromString(response).header.revision
        self._check_identity(machine, node)
        writes = self._writes[node.identity]
        if writes.setdefault(revision, key) != key:
            raise Violation(f"two clusters {node.identity:.6} serve revision {revision}")
        self._served[machine] = self.scheduler.now, node.identity
        before = list(writes.values())
        await node.read_barrier()
        if lost := [each for each in before if node.store.get(each) is None]:
            raise Violation(f"cluster {node.identity:.6} has lost {lost} at m{machine.number}")

    @staticmethod
    def _check_identity(machine: Machine, node: Node) -> None:
        before, machine.disk.identity = machine.disk.identity, node.identity
        if not node.identity or before not in ("", node.identity):
            raise Violation(f"m{machine.number} of {before:.6} now serves {node.identity!r:.7}")

    # What goes wrong

    def _trouble(self) -> None:
        if self.scheduler.now > TROUBLE_SECONDS:
            return
        self.scheduler.after(self.rng.expovariate(1 / 4), self._trouble)
        some = self.rng.sample(self.machines, self.rng.randint(1, len(self.machines)))
        kinds = [self._lose_disks, self._lose_disks, self._return_disks, self._restart, self._cut]
        kinds += [self._scale_down, self._force, *[self._move] * self.joins]
        kind = self.rng.choice(kinds)
        self.note("%s %s", kind.__name__, [each.number for each in some])
        self.counts[kind.__name__] += 1
        kind(some)

    def _restart(self, some: list[Machine], longest: float = 3.0) -> None:
        for machine in some:
            machine.stop()
            delay = self.rng.uniform(0.0, longest)
            self.scheduler.after(delay, lambda m=machine: m.is_on or m.start())

    def _lose_disks(self, some: list[Machine]) -> None:
        self._restart(some)
        for machine in some:
            machine.shelf.append(machine.disk)
            machine.disk = self.new_disk()

    def _scale_down(self, some: list[Machine]) -> None:
        """These stay away for long with their disks, and the others lose theirs."""
        self._restart(some, 20.0)
        self._lose_disks([each for each in self.machines if each not in some])

    def _return_disks(self, some: list[Machine]) -> None:
        some = [each for each in some if each.shelf]
        self._restart(some)
        for machine in some:
            machine.disk = machine.shelf.pop(self.rng.randrange(len(machine.shelf)))

    def _cut(self, some: list[Machine]) -> None:
        self._cut_off = set(some)
        self.scheduler.after(self.rng.uniform(1.0, 10.0), self._cut_off.clear)

    def _move(self, some: list[Machine]) -> None:
        self._restart(some)
        for machine in some:
            machine.url = self.new_url()

    def _force(self, some: list[Machine]) -> None:
        """An operator takes the others for lost, rightly or not."""
        if some[0].disk.identity:
            some[0].stop()
            self.scheduler.after(self.rng.uniform(0.0, 8.0), partial(self._start_forced, some[0]))

    @staticmethod
    def _start_forced(machine: Machine) -> None:
        machine.start(forced=bool(machine.disk.identity))

    # The operator in the end

    def _serving_since(self, when: float) -> dict[Machine, str]:
        return {each: cluster for each, (at, cluster) in self._served.items() if at > when}

    def _run_until(self, condition: Callable[[], object], seconds: float) -> None:
        end = self.scheduler.now + seconds
        while not condition() and self.scheduler.now < end:
            self.scheduler.run(self.scheduler.now + 1.0)

    def _recover(self) -> None:
        """Keep a cluster that serves, or else force one; all other machines join it empty."""
        self._loss = 0.0
        begun = self.scheduler.now
        self.scheduler.run(begun + PATIENCE_SECONDS)
        serving = self._serving_since(begun + PATIENCE_SECONDS / 3)
        kept = next(iter(serving.values()), "")
        keepers = [each for each in self.machines if kept and each.disk.identity == kept]
        others = [each for each in self.machines if each not in keepers]
        for machine in self.machines:
            machine.joins = True
        for machine in others:
            machine.stop()
        if not kept and (survivor := next(filter(self._can_be_forced, others), None)):
            others.remove(survivor)
            self.counts["recovered by force"] += 1
        for machine in others:
            machine.disk = self.new_disk()
            machine.start()
        for machine in keepers:
            machine.start()
        begun = self.scheduler.now

        def is_whole() -> bool:
            serving = self._serving_since(begun)
            return len(serving) == len(self.machines) and len(set(serving.values())) == 1

        self._run_until(is_whole, RECOVERY_SECONDS)
        if not is_whole():
            serving = {each.number: at[:6] for each, at in self._serving_since(begun).items()}
            raise Violation(f"after the recovery these serve: {serving}")

    def _can_be_forced(self, machine: Machine) -> bool:
        if not machine.disk.identity:
            return False
        machine.start(forced=True)
        self._run_until(lambda: machine.serving, 1.0)
        if not machine.serving:
            machine.stop()
        return machine.serving

    def run(self) -> None:
        """Raises Violation."""
        with ExitStack() as exits:
            exits.enter_context(quiet_logs())
            for name, value in self._patches().items():
                exits.enter_context(patch(name, value))
            for machine in self.machines:
                exits.callback(machine.stop)
                machine.start()
            self._use()
            self.scheduler.after(self.rng.choice((0.5, 8.0, 8.0)), self._trouble)
            self.scheduler.run(TROUBLE_SECONDS + 20.0)
            self.counts["clusters"] += len(self._writes)
            self.counts["bootstrap withheld"] += any(
                not each.disk.has_data and KnownCluster(each.disk.directory / "member").refusal()
                for each in self.machines
            )
            self._recover()


def run_site(seed: int) -> Counter[str]:
    """Run one seed; returns what happened how often. Raises SeedFailed."""
    with memory_directory() as home:
        site = Site(seed, home)
        try:
            site.run()
        except Exception as error:
            lines = "\n".join(site.trace[-60:])
            raise SeedFailed(f"seed {seed}: {type(error).__name__}: {error}\n{lines}") from error
    return site.counts
