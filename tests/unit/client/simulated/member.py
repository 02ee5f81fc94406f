"""The real server, with all its services, as one process on virtual time and a simulated disk."""

import shutil
from pathlib import Path
from random import Random
from tempfile import mkdtemp

from pykvd import Config
from pykvd.api.v3.in_process import InProcessServices
from pykvd.api.v3.services import make_services
from pykvd.cluster.node.machine import Machine
from pykvd.cluster.node.node import Node
from pykvd.common.etcd import methods
from pykvd.common.levels import HIGHEST, Level
from pykvd.common.status import Code, RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from pykvd.server.running import node_config
from pykvd.server.wiring import make_space
from pykvd.store.apply.commands import Command
from pykvd.store.apply.validate import is_read_only
from pykvd.store.datadir.founding import Bootstrap, Identity
from pykvd.store.membership import Member as Peer
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.mvcc.record_parsing import parse
from tests.simulation.simulator.disk import Disk, DiskSpeed, SimulatedWalWriter
from tests.simulation.simulator.loop import ProcessLoop
from tests.simulation.simulator.world import MEMORY
from tests.unit.client.simulated.history import Change, History
from tests.unit.store.apply.machine import decode_txn

ETCD = Level.V0_4
"""Stands for a server with etcd's calls only."""
LEVELS = (ETCD, *(level for level in Level if level > ETCD))
PROGRESS = 5.0
"""Seconds between the progress notifications of a watch."""
CONFIG = Config(heartbeat_interval=200, watch_progress_notify_interval=PROGRESS, bcrypt_cost=4)


class _Unobserved:
    def submitted(self, records):
        pass

    reported = submitted


async def _at_once(work):
    """Instead of a real thread, which would not keep virtual time."""
    return work()


class Member:
    """One server through all its lives; it is what every endpoint of the network leads to."""

    def __init__(self, scheduler, seed, level=HIGHEST):
        self._scheduler, self._rng = scheduler, Random(seed)
        self.level = level
        self.identifies = level > ETCD
        self.history = History()
        self.writes, self.reads = 0, []
        """How many requests to write have arrived, and the ranges that were asked for."""
        self.changed = []
        """Called after each change."""
        self.calls = None
        """Takes calls while the server is up."""
        self.ended = lambda: None
        """Called when its connections are gone."""
        self._limit = 0

    def __enter__(self):
        self._directory = Path(mkdtemp(prefix="pykvd-recipes-", dir=MEMORY))
        bootstrap = Bootstrap(Identity(1, 2), [Peer(1, "", ("http://m:2380",))], joining=False)
        self._disk = Disk(self._directory / "m", self._rng, DiskSpeed((0, 0), (0, 0)), bootstrap)
        self.start()
        self._scheduler.run(self._scheduler.now + 1e-6)
        assert self._node.local.level == self.level
        return self

    def __exit__(self, *_):
        self.loop.kill()
        self._disk.leave()
        self._disk.log_files.forget()
        shutil.rmtree(self._directory)

    # Its lives

    def start(self):
        """Begin a life from what the disk holds."""
        self.loop = ProcessLoop(self._scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.loop.run(lambda: self.loop.create_task(self._boot()))

    async def _boot(self):
        loop, disk = self.loop, self._disk
        self._node = node = Node(
            node_config(CONFIG, {}),
            disk.open(loop),
            on_failure=loop.fail,
            log_writer=lambda wal, failed: SimulatedWalWriter(wal, disk, _Unobserved(), failed),
            machine=Machine(
                loop.time_of_day, lambda: round(loop.time() * 1e9), loop.time, self._rng, loop.time
            ),
        )
        node.feature_level._allowed_level = lambda _: self.level
        node.timings.charge = lambda *_: None  # it measures real time, which must not steer a run
        node.applier.listeners.append(self._note)
        self._note_expiries(node.leader.leases)
        self._services = make_services(node, CONFIG, self._directory, make_space(node, self._limit))
        self._services.passwords._work = _at_once
        await node.start()
        self.calls = InProcessServices(self._services, max_message_bytes=1 << 20)

    def crash(self):
        """Lose power."""
        self.calls = None
        self.loop.kill()
        self._disk.crash()
        self.ended()

    def stop(self):
        """End as at SIGTERM, which takes no time."""

        async def stop():
            await self._services.watch.report_progress()
            self.calls.close()
            await self._node.stop()
            self._scheduler.after(0.0, self.crash)

        self.loop.run(lambda: self.loop.create_task(stop()))

    def renew(self, lease_id):
        """As another client would."""
        self._node.applier.lessor.renew(lease_id, self.loop.time())

    def fill(self, *, is_full):
        """Make the store's quota as small as the store is, or lift it."""
        self._limit = self._node.store.backend.size * is_full
        self._services.space.quota = self._limit
        self._services.space.usage.limit = self._limit or float("inf")

    # Calls

    def call(self, path, request, metadata, answered):
        """Start a unary call; `answered` gets bytes or an RpcError."""
        if path.startswith("/pykvdpb.") and not self.identifies:
            answered(RpcError(Code.UNIMPLEMENTED, "unknown method"))
        else:
            self._count(path, request)
            self.loop.run(lambda: self.calls.call(path, request, dict(metadata), None, answered))

    def _count(self, path, request):
        if path in methods.PLAIN:
            path, request = methods.PLAIN[path], WriteRequest.FromString(request).request
        if path == methods.RANGE.path:
            self.reads.append(rpc.RangeRequest.FromString(request))
        elif path == methods.TXN.path and is_read_only(txn := decode_txn(request)):
            self.reads += [op.message for op in txn.success]
        else:
            self.writes += path in methods.IDENTIFIED

    # What it holds

    @property
    def leases(self):
        return self._node.applier.lessor.leases

    def keys(self, prefix):
        """The live keys with a prefix."""
        return sorted(kv.key for kv in self.history.now(prefix))

    def _note(self, revision, events):
        changes = []
        for event in events:
            kv = parse(event.framed)
            kv.mod_revision = revision
            changes.append(Change(self._scheduler.now, kv, bool(event.record_id & TOMBSTONE)))
        self.history.add(revision, changes)
        for tell in list(self.changed):
            tell()

    def _note_expiries(self, keeper):
        propose = keeper._propose

        def noting(command, payload, request, *others, **options):
            if command is Command.LEASE_REVOKE:
                self.history.expired.add(request.ID)
            propose(command, payload, request, *others, **options)

        keeper._propose = noting
