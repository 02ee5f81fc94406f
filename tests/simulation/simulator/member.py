"""A whole member in the simulation: the real node and API services in a process of virtual time."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from pykvd.cluster.maintenance.prober import Prober
from pykvd.cluster.node.feature_level import random_identity
from pykvd.cluster.node.force_new_cluster import expel_others
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.node import Node
from pykvd.common.etcd.errors import RpcError
from pykvd.common.steps import APPLY_SLICE_S
from pykvd.server.wiring import make_autopilot, make_monitor, make_split_brain_guard
from pykvd.store.auth.tokens import SimpleTokens
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.wal import WalError
from tests.simulation.simulator.call import InjectedError
from tests.simulation.simulator.corruption import Damage
from tests.simulation.simulator.disaster import shorten_gaps
from tests.simulation.simulator.disk import Disk, SimulatedWalWriter, Unsynced
from tests.simulation.simulator.links import Links
from tests.simulation.simulator.loop import ProcessLoop
from tests.simulation.simulator.offered import Offered
from tests.simulation.simulator.peers import SimulatedPeers
from tests.simulation.simulator.rare import count_deferrals
from tests.simulation.simulator.rollout import Release, behave_as_last_release
from tests.simulation.simulator.variety import varied

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.cluster.maintenance.autopilot import Autopilot
    from pykvd.cluster.maintenance.consistency import ConsistencyMonitor
    from pykvd.cluster.node.config import NodeConfig
    from pykvd.raft import Entry, Snapshot, SoftState
    from pykvd.store.datadir.storage import Storage
    from pykvd.store.wal import Wal
    from tests.simulation.simulator.host import Host


class Inspector:
    """Tells the checks what a node applies."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world

    def applied(self, entry: Entry) -> None:
        """Have it checked."""
        if not self._process.stumbled:
            self._world.checks.applied(self._process, [entry])

    def installed(self, snapshot: Snapshot) -> None:
        """Have it checked."""
        self._world.note("m%d installed a snapshot at %d", self._process.id, snapshot.index)
        self._world.count("snapshot installed")
        self._process.installed_at = self._world.scheduler.now
        for operation in self._world.history:
            if operation.member == self._process.id and operation.returned == float("inf"):
                # What a read had pinned may be gone.
                operation.pinned = 0.0
        self._world.checks.loaded(self._process)

    def role_changed(self, state: SoftState) -> None:
        """Take note of who leads."""
        if state.leader == self._process.id:
            term = self._process.node.applier.header.term
            self._world.note("m%d leads term %d", state.leader, term)


def _make_node(process: Process, config: NodeConfig, storage: Storage) -> Node:
    plan = process.world.plan
    node = Node(
        config,
        storage,
        make_network=lambda _: process.peers,
        on_failure=process.failed,
        on_removed=process.removed,
        log_writer=process.make_log_writer,
        machine=_machine(process),
        tokens=SimpleTokens(plan.token_seconds, asyncio.get_running_loop().time),
        inspector=Inspector(process),
    )
    # Members need not agree on the length of a step.
    node.store.step = max(1, node.store.step - process.id % 2)
    node.applier.large_changes = plan.large_changes
    node.applier.receipts.limit = plan.receipts
    # The meter measures real time, which must not steer a run.
    node.timings.charge = lambda *_: None
    if process.release.is_old:
        behave_as_last_release(node.feature_level)
    if process.never_polls:
        node.raft._raft.config = replace(node.raft._raft.config, fast_elections=False)
    return node


def _machine(process: Process) -> Machine:
    """The loop's clock and the world's randomness; a turn of a long read takes time."""
    rng = Random(process.world.rng.getrandbits(64))
    pausing = Random(process.world.seed)
    spent = applying = 0.0

    def stopwatch() -> float:
        nonlocal spent
        seconds = rng.uniform(0.0, process.world.plan.step_seconds)
        process.loop.work(seconds)
        spent += seconds
        return spent

    def apply_stopwatch() -> float:
        nonlocal applying
        if pausing.random() < process.world.plan.pauses:
            process.loop.work(pausing.uniform(0.0, process.world.plan.step_seconds))
            applying += 2 * APPLY_SLICE_S
        return applying

    def elapsed_ns() -> int:
        return round(process.loop.time() * 1e9)

    return Machine(process.time_of_day, elapsed_ns, stopwatch, rng, apply_stopwatch)


class Process:
    """One member through all its lives: a disk that stays, and a process that comes and goes."""

    def __init__(self, host: Host, member_id: int, disk: Disk, config: NodeConfig) -> None:
        self.host = host
        self.world = host.world
        self.id = member_id
        self.disk = disk
        self.config = config
        self.damage = Damage(self)
        self.rate = 1.0
        self.clock_error = 0.0
        """Seconds by which its clock on the wall is set wrongly."""
        self.life = 0
        """How often the process was started."""
        self.running = False
        self.serving = False
        """Whether clients can connect: the node has started and is not stopping."""
        self.gone = False
        """Whether the member was removed from the cluster."""
        self.stopping = False
        self.forced = False
        """Whether it is started with --force-new-cluster."""
        self.release = self.next_release = Release.NEW
        """What it runs as, and what its next start runs."""
        self.never_polls = host.id in self.world.plan.without_polls
        """Whether it runs without fast elections, as with --pre-vote=false."""
        self.refuses = False
        """Whether its host has outlived the process, and refuses connections."""
        self.steps_to_error = 0
        """After this many steps of applying, one raises an unexpected error; 0 means never."""
        self.stumbled = False
        """Whether that has happened in this life."""
        self.failed_as_leader: list[float] = []
        """When an error has ended its leadership."""
        self.installed_at = 0.0
        """When it last installed a snapshot."""
        self.snapshots_coming = 0
        """How many snapshots are being sent to it."""
        self.message_seconds = 0.0
        """The CPU time that it takes to send or receive a message."""
        self.loop: ProcessLoop
        self.peers: SimulatedPeers
        self.links: Links
        self.node: Node
        self.offered: Offered
        self.autopilot: Autopilot
        self.monitor: ConsistencyMonitor | None = None

    def start(self) -> None:
        """Begin a new life from what the disk holds, unless there is one."""
        if self.running or self.gone:
            return
        world = self.world
        self.loop = ProcessLoop(
            world.scheduler,
            rate=self.rate,
            offset=world.rng.uniform(0, 1000),
            wall_offset=world.rng.uniform(-1, 1) * world.plan.wall_skew,
            stepped=self._stepped,
        )
        if longest := world.plan.iteration_seconds:
            rng = world.rng_for(f"iterations {self.id}/{self.life}")
            self.loop.iteration_seconds = lambda: rng.uniform(0.0, longest)
        self.loop.owner = self
        self.host.leaving = False
        self.life += 1
        self.release = self.next_release
        self.running, self.stopping, self.stumbled = True, False, False
        self.loop.run(self._boot)

    def _stepped(self) -> None:
        self.world.checks.stepped(self)
        count_deferrals(self)
        if self.world.plan.crowd:
            self.world.crowd.stepped(self)

    @property
    def serves_all(self) -> bool:
        """Whether clients can connect, and are not sent away as by a learner."""
        return self.serving and not self.node.local.is_learner

    def start_torn(self) -> None:
        """Begin with --force-new-cluster, and lose power before what that writes is synced."""
        loop = ProcessLoop(self.world.scheduler, rate=1.0, offset=0.0, stepped=lambda: None)

        def boot() -> None:
            try:
                storage = self.disk.open(loop)
            except StoreDamagedError as error:
                self.world.rot.refused(self, error)
                return
            storage.wal = Unsynced(storage.wal)
            self._force(storage)

        loop.run(boot)
        loop.kill()
        self.disk.crash()

    def _force(self, storage) -> None:
        identity = random_identity(self.world.rng)
        holds = self.release is not Release.NEW
        time_ns = self.time_of_day()
        self.world.clocks.dated(0, time_ns, self.world.scheduler.now)
        self.world.clocks.without_majority.add((0, time_ns))
        expel_others(storage, identity, time_ns, holds_level=holds)

    def _boot(self) -> None:
        try:
            storage = self.disk.open(self.loop)
            if self.forced:
                self._force(storage)
        except WalError:
            if not self.disk.failed:
                raise
            self.world.count("start failed")
            self._exit()
            self.world.faults.stumbled(self)
            return
        except StoreDamagedError as error:
            self.world.rot.refused(self, error)
            self._exit()
            self.world.faults.stumbled(self)
            return
        self.world.checks.opened(self, storage)
        if self.world.plan.variety:
            rng = self.world.rng_for(f"flags {self.id}/{self.life}")
            self.config = varied(self.config, storage, rng)
        self.peers = SimulatedPeers(self)
        config = self.config._replace(hold_level=self.release.holds)
        self.node = _make_node(self, config, storage)
        shorten_gaps(self.node.applier)
        self.offered = Offered(self)
        self.autopilot = make_autopilot(self.node, self.host.config, None)
        if seconds := self.world.plan.compare_seconds:
            self.monitor = make_monitor(self.node, interval=seconds)
            self.monitor.outcomes = self.world.comparisons
        self.world.checks.started(self)
        self.links, self.refuses = Links(self), False
        for other in self._others():
            other.links.dial(self)
        self.loop.create_task(self._serve())

    async def _serve(self) -> None:
        prober = Prober(self.node.local, self.node.peers, self.node.clock)
        try:
            if self.world.plan.autopilot:
                guard = make_split_brain_guard(self.node, self.host.config, None, is_fresh=True)
                await guard.confirm()
            await self.node.start()
        except RpcError as error:
            # It may meet its error in what the log held already, or be removed meanwhile.
            if not (self.stumbled or self.disk.failed or self.gone):
                self.loop.fail(error)
        else:
            await prober.start()
            if self.stopping:
                return
            if self.world.plan.quota_bytes:
                await self.offered.space.start()
            if self.world.plan.autopilot:
                self.autopilot.start()
            if self.monitor:
                self.monitor.start()
            self.serving = True

    def time_of_day(self) -> int:
        """What the clock on the wall shows, in nanoseconds since the epoch."""
        shown = self.loop.time_of_day() + round(self.clock_error * 1e9)
        self.world.clocks.read(shown, self.world.scheduler.now)
        return shown

    def make_log_writer(
        self, wal: Wal, on_failure: Callable[[BaseException], None]
    ) -> SimulatedWalWriter:
        """The log's writer on this member's disk."""
        return SimulatedWalWriter(wal, self.disk, self.world.checks.log_of(self), on_failure)

    def crash(self) -> None:
        """Power off: the process is gone, and so is what was not synced."""
        if not self.running:
            return
        self.loop.kill()
        self.running = self.serving = False
        self.disk.crash()
        self.world.disconnected(self)

    def kill(self) -> None:
        """Crash, and have the kernel close the connections and refuse new ones."""
        self.crash()
        self._close_connections()

    def _close_connections(self) -> None:
        self.refuses = True
        for other in self._others():
            other.links.reset(self)

    def _others(self) -> list[Process]:
        return [each for each in self.world.members.values() if each.running and each is not self]

    def stop(self) -> None:
        """End the process gracefully, as SIGTERM does; nothing when it is not up."""
        if self.serving:
            self.serving, self.stopping = False, True
            self.loop.run(lambda: self.loop.create_task(self._stop(self.loop)))

    async def _stop(self, loop: ProcessLoop) -> None:
        self.offered.space.stop()
        self.autopilot.stop()
        if self.monitor:
            self.monitor.stop()
        await self.node.stop()
        self.world.scheduler.after(0.0, lambda: self._exit() if self.loop is loop else None)

    def step(self) -> None:
        """A step of applying an entry; raises if it is the one that a fault has chosen."""
        if self.steps_to_error:
            self.steps_to_error -= 1
            if not self.steps_to_error:
                self.stumbled = True
                self.world.note("m%d meets an error while applying", self.id)
                raise InjectedError

    def failed(self, error: BaseException) -> None:
        """The node cannot go on; this is a bug unless it was arranged."""
        is_rotten = self is self.world.rot.victim and isinstance(error, StoreDamagedError)
        if not (self.stumbled or self.disk.failed or is_rotten):
            self.loop.fail(error)
            return
        file = "log" if isinstance(error, WalError) else "store"
        self.world.count("stopped at an error" if self.stumbled else f"{file} failed")
        self.world.note("m%d has failed", self.id)
        if self is self.world.leader():
            self.failed_as_leader.append(self.world.scheduler.now)
        self.serving, self.stopping, loop = False, True, self.loop
        self.world.scheduler.after(0.0, lambda: self._exit() if self.loop is loop else None)
        self.world.faults.stumbled(self)

    def removed(self) -> None:
        """The node has learned that it is no member any more."""
        if not self.gone:
            self.gone = True
            self.world.note("m%d is removed", self.id)
            self.world.scheduler.after(0.0, self._exit)
            self.world.fleet.removed(self)

    def _exit(self) -> None:
        if self.running:
            self.loop.kill()
            self.running = self.serving = False
            self.disk.leave()
            self._close_connections()
            self.world.disconnected(self)

    def pause(self, seconds: float) -> None:
        """Stop the process for a while; its clock runs on."""
        if self.running:
            self.loop.pause(seconds)
