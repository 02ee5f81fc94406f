"""One machine of `site`: it starts a member as the product does, and again when that ends."""

from __future__ import annotations

import re
import shutil
from contextlib import asynccontextmanager, suppress
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from pykvd import Config
from pykvd.cluster.node.feature_level import random_identity
from pykvd.cluster.node.force_new_cluster import RemovedMemberError, expel_others
from pykvd.cluster.node.machine import Machine as Clocks
from pykvd.cluster.node.node import Node
from pykvd.cluster.peer import wire
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.files import layout
from pykvd.common.steps import APPLY_SLICE_S
from pykvd.config.urls import URL
from pykvd.raft import InvariantError, Role
from pykvd.server.forming.addresses import Addresses
from pykvd.server.forming.bootstrap import ForgottenError, bootstrap_member
from pykvd.server.forming.initial_cluster import BootstrapError
from pykvd.server.running import node_config
from pykvd.server.wiring import make_autopilot, make_monitor, make_split_brain_guard
from pykvd.store.membership import Action, Member
from tests.simulation.simulator.disk import Disk, SimulatedWalWriter
from tests.simulation.simulator.site_flags import FIXED, drawn_flags
from tests.simulation.simulator.site_loop import FreezingLoop
from tests.simulation.simulator.site_network import SiteNetwork

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Awaitable, Mapping

    from pykvd.cluster.maintenance.autopilot import Autopilot
    from pykvd.cluster.maintenance.consistency import ConsistencyMonitor
    from pykvd.raft import SoftState
    from tests.simulation.simulator.site import Site

#: Between two comparisons of the members' data.
COMPARING_SECONDS = 2.0
NO_OBSERVER = SimpleNamespace(submitted=lambda _: None, reported=lambda _: None)


class SiteDisk(Disk):
    """A disk, with what the checks know of it."""

    #: The identity of the cluster that it has served, and as which member.
    identity = ""
    member_id = 0
    #: Whether it lacks what its member has written since.
    is_copy = False
    #: Since when a member without data on it has known of a cluster with data.
    knows_since = float("inf")

    @property
    def has_data(self) -> bool:
        return (self.directory / "member" / "db").exists()


class SiteInspector:
    """Tells the checks of a node's elections, and of what it applies."""

    node: Node

    def __init__(self, host: Machine) -> None:
        self.host = host

    def role_changed(self, state: SoftState) -> None:
        if state.role is Role.LEADER:
            self.host.checks.elected(self.host, self.node)

    def applied(self, entry: Any) -> None:
        self.host.checks.applied(self.node, entry.index, entry.term)

    def installed(self, _snapshot: object) -> None:
        pass


class Machine:
    """One machine, whose server a supervisor starts again when it ends."""

    def __init__(self, site: Site, number: int) -> None:
        self.site = site
        self.number = number
        self.name = f"m{number}.test"
        self.address = site.new_address()
        self.disk = site.new_disk()
        #: Disks that were taken out or copied, and may come back.
        self.shelf: list[SiteDisk] = []
        self.joins = site.layout.joins
        self.checks = site.checks
        #: Settings that differ from the site's.
        self.options: dict[str, Any] = {}
        #: Why its process has exited, each time.
        self.endings: list[str] = []
        #: What it says while it waits for a cluster.
        self.waiting_for = ""
        self.is_on = False
        self.loop = self._new_loop()
        self.network: SiteNetwork | None = None
        #: The member, from its start until it ends.
        self.node: Node | None = None
        self.serving = False
        self.monitor: ConsistencyMonitor | None = None
        self._autopilot: Autopilot | None = None
        self._unary: Mapping[str, Any] = {}
        self._streams: Mapping[str, Any] = {}

    @property
    def url(self) -> str:
        return f"http://{self.name if self.site.layout.by_name else self.address}:2380"

    def _new_loop(self) -> FreezingLoop:
        loop = FreezingLoop(self.site.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        loop.owner = self
        return loop

    def _config(self, *, forced: bool) -> Config:
        site = self.site
        listed = ",".join(f"m{each.number}={each.url}" for each in site.machines)
        joining = {"join": site.join, "bootstrap_expect": site.expected}
        options = joining if self.joins else {"initial_cluster": listed}
        flags = (
            drawn_flags(site.rng)
            if site.varies
            else FIXED | {"snapshot_count": site.snapshot_count}
        )
        own = {"name": f"m{self.number}", "initial_advertise_peer_urls": (URL.parse(self.url),)}
        return Config(
            data_dir=str(self.disk.directory),
            listen_peer_urls=(URL.parse(f"http://{self.address}:2380"),),
            force_new_cluster=forced,
            **{**own, **flags, **options, **self.options},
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
        self.waiting_for = ""
        self.network, self.node, self._unary, self._streams = None, None, {}, {}
        if self.disk.storage:
            self.disk.crash()

    def copy_disk(self) -> SiteDisk:
        """Power off, and take a snapshot of the volume."""
        self.stop()
        disk, copy = self.disk, self.site.new_disk()
        if disk.directory.exists():
            shutil.copytree(disk.directory, copy.directory)
        copy.identity, copy.member_id, copy.is_copy = disk.identity, disk.member_id, True
        return copy

    def leave(self) -> None:
        """Have the member removed, as `pykvctl member leave` does."""

        async def leave(autopilot: Autopilot) -> None:
            with suppress(RpcError):
                await autopilot.leave()

        if self.serving:
            self.loop.run(lambda: self.loop.create_task(leave(self._autopilot)))

    def follow_advice(self) -> None:
        """Let a removed member return, as its message says."""
        if found := re.search(r"pykvctl member remove (\w+)", self.waiting_for):
            other = next(each for each in self.site.machines if each.serving)
            removal = other.node.reconfigurer.change(
                Action.REMOVE, Member(int(found[1], 16), "", ())
            )
            other.loop.run(lambda: other.loop.create_task(removal))
        elif found := re.search(r"delete (\S+) in --data-dir, and restart", self.waiting_for):
            for mark in self.disk.directory.glob(found[1]):
                mark.unlink()
            self.start()

    def _end(self, reason: str, *, sets_aside: bool = False) -> None:
        """The process exits, and is started again."""
        loop = self.loop
        removed_by = self.node.removed_by() if self.node else self.disk.identity

        def restart() -> None:
            if self.loop is not loop or not self.is_on:
                return
            if sets_aside and not (self.disk.directory / "member" / layout.LEFT).exists():
                self.stop()
                self.disk = self.site.new_disk()
                (kept := self.disk.directory / "member.set-aside-1").mkdir(parents=True)
                if reason == "removed":
                    (kept / layout.WAS_REMOVED).write_text(removed_by)
            self.start()

        def exit_() -> None:
            if self.loop is loop and self.is_on:
                self.stop()
                self.is_on = True

        self.site.note("m%d ends: %s", self.number, reason)
        self.endings.append(reason)
        self.checks.ended(self, reason)
        self.serving, self.node = False, None
        self.site.scheduler.after(0.05, exit_)
        self.site.scheduler.after(2.0, restart)

    def _failed(self, error: BaseException) -> None:
        """Members with --join have --on-damage=rejoin."""
        if isinstance(error, InvariantError | ForgottenError):
            self.checks.damaged(self, error)
            self._end(str(error)[:90], sets_aside=self.joins)
        else:
            self.loop.fail(error)

    async def _live(self, forced: bool) -> None:
        try:
            await self._start(self._config(forced=forced))
        except ForgottenError as error:
            self._failed(error)
        except (BootstrapError, RemovedMemberError, RpcError) as error:
            self._end(str(error)[:70])
        except Exception as error:  # noqa: BLE001 - it ends the run
            self.loop.fail(error)

    async def _start(self, config: Config) -> None:
        disk, loop, rng = self.disk, self.loop, self.site.rng
        on_wait = partial(setattr, self, "waiting_for")
        disk.bootstrap = await bootstrap_member(config, None, self._answering, on_wait)
        self.waiting_for = ""
        if disk.bootstrap:
            self.checks.bootstrapped(self, disk.bootstrap)
        storage = disk.open(loop)
        disk.member_id = storage.identity.member_id
        if config.force_new_cluster:
            now = self._clocks().time_ns()
            expel_others(storage, random_identity(rng), now, holds_level=config.hold_level)
            self.checks.forced(disk)
        inspector = SiteInspector(self)
        node = inspector.node = Node(
            node_config(config, {}),
            storage,
            make_network=partial(SiteNetwork, self),
            on_failure=self._failed,
            on_removed=lambda: self._end("removed", sets_aside=self.joins),
            log_writer=lambda wal, failed: SimulatedWalWriter(wal, disk, NO_OBSERVER, failed),
            machine=self._clocks(),
            inspector=inspector,
        )
        self.network = node.peers.network
        self.network.node = node
        self._autopilot = make_autopilot(node, config, None)
        addresses = Addresses(node.local, node.peers, node.reconfigurer, config)
        if self.site.varies:
            self.monitor = make_monitor(node, interval=COMPARING_SECONDS)
        guard = make_split_brain_guard(node, config, None, is_fresh=storage.fresh)
        await guard.confirm()
        guard.start()
        self.node = node
        await node.start()
        self._autopilot.start()
        if self.monitor:
            self.monitor.start()
        addresses.record_own()
        self.serving = self.node is node
        self.site.note("m%d serves cluster %.6s", self.number, node.local.identity)

    def _clocks(self) -> Clocks:
        """Applying pauses by the seed, and not by the speed of the machine that runs the test."""
        loop, pausing, spent = self.loop, Random(self.site.scheduler.now), 0.0

        def apply_stopwatch() -> float:
            nonlocal spent
            if pausing.random() < self.site.pauses:
                loop.work(0.01)
                spent += 2 * APPLY_SLICE_S
            return spent

        def elapsed_ns() -> int:
            return round(loop.time() * 1e9)

        return Clocks(loop.time_of_day, elapsed_ns, loop.time, self.site.rng, apply_stopwatch)

    @asynccontextmanager
    async def _answering(self, unary: Mapping[str, Any], streams: Mapping[str, Any]) -> Any:
        self._unary, self._streams = unary, streams
        yield
        self._unary, self._streams = {}, {}

    # Calls of others

    def called(self, greeting: wire.Handshake, caller: Node) -> None:
        """A member takes this machine, which has no data, for its peer."""
        if handler := self._streams.get(wire.STREAM):
            self.meet(caller)
            with suppress(RpcError):
                handler(SimpleNamespace(metadata=dict(greeting.metadata())))

    def meet(self, other: Node | None) -> None:
        """A call has passed between this machine and another."""
        if self._unary and other and other.local.identity:
            self.disk.knows_since = min(self.disk.knows_since, self.site.scheduler.now)

    async def serve(self, path: str, payload: bytes) -> bytes:
        if self.network and path in (wire.JOIN, wire.MEET):
            return await self.network.node.peer_events.forwarded(
                path.rpartition("/")[2].lower(), payload
            )
        if path not in self._unary:
            raise RpcError(Code.UNAVAILABLE, "connection refused")
        return self._unary[path](None, payload)

    def reply(self, work: Awaitable[bytes], caller: Machine, answer: asyncio.Future[bytes]) -> None:
        """Run `work`, and send its outcome to the caller's `answer`."""

        async def run() -> None:
            try:
                settle = partial(answer.set_result, await work)
            except RpcError as error:
                settle = partial(answer.set_exception, error)
            arrive = partial(answer.get_loop().run, lambda: answer.done() or settle())
            self.site.send(self, caller, arrive, is_call=True)

        self.loop.create_task(run())
