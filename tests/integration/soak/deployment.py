"""Three members with TLS, auth, compaction and an archive serve a fleet while leaders change.

They run without a collector. A cycle that waits weeks for a full collection then shows in minutes.
"""

import asyncio
import os
import time
import urllib.request
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

import click
import uvloop

import pykvd
from benchmarks.connection import call, connect
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.servers import Cluster
from benchmarks.workloads.auth import enable_auth
from pykvd import backup
from pykvd.client import Client, EtcdError
from pykvd.common.etcd.methods import WRITES_BEGIN
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import Ticket, WriteRequest
from pykvd.store.apply.receipts import RECEIPTS_MAX
from tests.harness import free_port, stray, wait_until
from tests.harness.freezing import frozen
from tests.integration.cluster.cluster import ending
from tests.integration.retention.census import cycles
from tests.integration.retention.probes import PROBED, Probes
from tests.integration.soak import growth
from tests.integration.soak.fleet import PASSWORD, PATIENCE_S, USER, Fleet

#: What members keep for hours or days, they keep for about a minute.
FLAGS = (
    *("--auto-compaction-retention=30s", "--snapshot-count=1000", "--snapshot-catchup-entries=100"),
    *("--backup-every=30s", "--backup-keep=1m", "--backup-lag=2s"),
    *("--auth-token-ttl=30",),
)
ROOT = {"user": "root", "password": PASSWORD, "timeout": PATIENCE_S}
SAMPLE_S = 5
SAMPLES_A_LEADER = 6


def soak(minutes, source=None):
    """Returns the faults. The members run the pykvd in the directory `source`, or else this one."""
    with ExitStack() as stack:
        deployment = Deployment(stack, source)
        uvloop.run(deployment.serve(60 * minutes))
        faults = [*deployment.growing(), *deployment.missing()]
    return faults + stray.found


class Deployment:
    """A running cluster, its fleet, and an operator who also takes the samples."""

    def __init__(self, stack, source=None):
        self._home = home = Path(stack.enter_context(TemporaryDirectory(prefix="soak-")))
        self._archive = home / "archive"
        self._probes = Probes(stack, source)
        flags = (*FLAGS, f"--backup-to={self._archive}")
        self.cluster = Cluster(PROBED, home, 3, flags, secure=True, relayed=False)
        stack.enter_context(ending(self.cluster))
        self.cluster.start()
        self._ids = {each: each.id for each in self.cluster}
        self._roots = {it: stack.enter_context(Client(it.url, **ROOT)) for it in self.cluster}
        self._samples_led = dict.fromkeys(self.cluster, 0)
        self._fleet = Fleet(self.cluster)
        self._samples = defaultdict(list)

    async def serve(self, seconds):
        """Let the fleet and the operator work."""
        leader = self.cluster.leader()
        await enable_auth(leader.client_port, USER)
        self._roots[leader].auth.grant_permission("writers", "readwrite", "fleet/", prefix=True)
        await self._fill_receipts(leader)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._fleet.run())
                await self._operate(seconds)
                self._fleet.ending.set()
        finally:
            click.echo(_line(self._fleet.done))

    async def _fill_receipts(self, server):
        """The fleet would take hours to bring their number to its limit."""
        begin, put = (Method(path, "127.0.0.1") for path in (WRITES_BEGIN, "/pykvdpb.Writes/Put"))
        request, left = rpc.PutRequest(key=b"fleet/first").SerializeToString(), RECEIPTS_MAX
        certificate = self.cluster.certificate
        with closing(await connect(server.tls_port, tls=True, certificate=certificate)) as link:
            while left > 0:
                ticket = Ticket.FromString(await call(link, begin, framed(Ticket())))
                if ticket.epoch:  # once the members have agreed on their feature level
                    fields = {"epoch": ticket.epoch, "since": ticket.since, "request": request}
                    writes = [
                        WriteRequest(writer=os.urandom(16), sequence=1, **fields)
                        for _ in range(256)
                    ]
                    await asyncio.gather(*(call(link, put, framed(each)) for each in writes))
                    left -= len(writes)

    async def _operate(self, seconds):
        begin, changes = time.monotonic(), cycle([self._move_leader, self._freeze_leader])
        while time.monotonic() < begin + seconds:
            await asyncio.to_thread(next(changes))
            self._fleet.done["leaders"] += 1
            for _ in range(SAMPLES_A_LEADER):
                await asyncio.sleep(min(SAMPLE_S, seconds / 12))
                await asyncio.to_thread(self._sample)
            for name, samples in self._samples.items():
                click.echo(
                    f"{(time.monotonic() - begin) / 60:.1f} min, {name}: {_line(samples[-1])}"
                )

    def _leads(self, server):
        return self._roots[server].maintenance.status().leader == self._ids[server]

    def _leader(self, among):
        deadline = time.monotonic() + PATIENCE_S
        while not (leader := next(filter(self._leads, among), None)):
            assert time.monotonic() < deadline, "no leader"
            time.sleep(0.2)
        return leader

    def _move_leader(self):
        """Hand over to the member that has led least, and maintain the former leader."""
        leader = self._leader(self.cluster)
        successor = min(set(self.cluster) - {leader}, key=self._samples_led.get)
        maintenance = self._roots[leader].maintenance
        with suppress(EtcdError):  # on a busy machine an election may come first
            maintenance.move_leader(self._ids[successor])
        maintenance.save_snapshot(self._home / "snapshot")
        maintenance.defragment()

    def _freeze_leader(self):
        """A restart would hide what the member has leaked."""
        leader = self._leader(self.cluster)
        with frozen(leader.pid):
            self._leader([each for each in self.cluster if each is not leader])

    def _sample(self):
        self._samples_led[self._leader(self.cluster)] += 1
        for server in self.cluster:
            server.check()
            with urllib.request.urlopen(f"{server.url}/metrics", timeout=PATIENCE_S) as page:
                page.read()  # as a monitoring system does
            self._samples[server.name].append(growth.of_member(server, self._probes))
        self._samples["archive"].append(growth.of_directory(self._archive))

    def growing(self):
        """What has not settled, with the cycles that may be the reason."""
        faults = [
            f"{name}: {fault}"
            for name, samples in self._samples.items()
            for fault in growth.still_growing(samples)
        ]
        if faults:
            faults += self._probes.call(self.cluster.servers[0].pid, cycles)
        return faults

    def missing(self):
        """The acknowledged writes that a member lacks, or a store restored from the archive."""
        for server, root in self._roots.items():
            yield from self._missing_in(server.name, root)
        revision = root.put("last", "").revision
        wait_until(lambda: self._has_archived(revision), "the archive", PATIENCE_S, pause=1)
        for server in self.cluster:
            server.kill()
        data, port = self._home / "restored", free_port()
        backup.restore(self._archive, backup.Target(data_dir=data))
        with pykvd.serve(data_dir=data, port=port), Client(f"127.0.0.1:{port}", **ROOT) as root:
            yield from self._missing_in("archive", root)

    def _has_archived(self, revision):
        return any(each.last >= revision for each in backup.list(self._archive))

    def _missing_in(self, name, root):
        for key, (version, value) in self._fleet.acknowledged.items():
            found = root.get(key)
            if found is None or (found.version, found.value) != (version, value):
                yield f"{name}: {key} is not as its {version} acknowledged writes left it"


def _line(figures):
    return ", ".join(f"{name} {value}" for name, value in figures.items())
