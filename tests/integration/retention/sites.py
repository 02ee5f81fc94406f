"""The processes in which lifetimes are tried, all with a probe."""

import os
import signal
import subprocess
import sys
from dataclasses import replace
from functools import partial
from urllib.request import urlopen

import pykvd
from benchmarks.servers import Cluster
from pykvd.client import Client
from pykvd.daemon import preloading
from pykvd.doctor.samples import Samples
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import free_port, methods, wait_until
from tests.harness.listener import forward, listening
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import ending
from tests.integration.retention.callers import PATIENCE_S
from tests.integration.retention.members import FLAGS
from tests.integration.retention.probes import PROBED, Probes

_WITHOUT_UVLOOP = (
    "import runpy; from pykvd.common import seccomp; seccomp.is_io_uring_fatal = lambda: True;"
    "runpy.run_module('pykvd', run_name='__main__')"
)
#: As in a systemd unit that forbids io_uring.
ON_ASYNCIO = replace(PROBED, command=(sys.executable, "-P", "-c", _WITHOUT_UVLOOP))


class Site:
    """`pids` are the processes to examine, and `connect` makes a client."""

    def __init__(self, stack):
        self.probes = Probes(stack)
        self.home = stack.enter_context(memory_directory())
        self._backup = {"backup_to": str(self.home / "archive"), "backup_every": "500ms"}
        self._backup |= {"backup_lag": "100ms", "backup_keep": "1s"}
        (self.home / "volume").mkdir()
        self.link_archive("volume")

    def link_archive(self, target):
        """Change where the archive's path leads, in one step."""
        (self.home / "link").symlink_to(target)
        (self.home / "link").replace(self.home / "archive")

    def wait_for_reports(self):
        """Wait until the examined processes know of all calls so far; most do at once."""

    def archived_snapshots(self):
        """Their names."""
        folders = os.walk(self.home / "archive")
        return {name for _, _, names in folders for name in names if "-snapshot-" in name}


class Daemon(Site):
    """The process behind `pykvd.open`."""

    def __init__(self, stack):
        super().__init__(stack)
        config = pykvd.Config(snapshot_count=1, snapshot_catchup_entries=0, **self._backup)
        self.connect = partial(pykvd.open, self.home / "data", config, timeout=PATIENCE_S)
        keeper = self.connect()
        self.pids = self.probes.pids
        stack.callback(os.kill, *self.pids, signal.SIGKILL)
        stack.enter_context(keeper)
        self.probes.call(*self.pids, preloading.load)  # or it would in the middle of the test


class Served(Site):
    """Members with TLS beside their plain ports. Clients call the first."""

    def __init__(self, stack, size=1, flags=(), kind=PROBED):
        super().__init__(stack)
        backup = (f"--{name.replace('_', '-')}={value}" for name, value in self._backup.items())
        flags = (*FLAGS, *backup, "--log-level=info", "--strict-reconfig-check=false", *flags)
        if size == 1:  # ended streams that required a leader are dropped at this interval
            flags += ("--election-timeout=500",)
        self.cluster = Cluster(kind, self.home, size, flags, secure=True, relayed=False)
        self.founders = list(self.cluster)
        self.member, self.endpoint = self.founders[0], self.founders[0].endpoint
        #: Whether the others cannot reach the last of several members.
        self.is_cut = False
        if size > 1:
            self._relay(stack, self.founders[-1])
        stack.enter_context(ending(self.cluster))
        self.cluster.start()
        self.make_leader(self.member)
        self.pids = self.probes.pids

    def _relay(self, stack, member):
        def unless_cut(data):
            if self.is_cut:
                raise ConnectionResetError
            return data

        relay = partial(forward, port=member.peer_port, requests=unless_cut)
        member.flags += (f"--listen-peer-urls={member.peer_url}",)
        member.relay_port = stack.enter_context(listening(relay))
        for each in self.cluster:
            each.initial_cluster = self.cluster.initial_cluster()

    def connect(self):
        return Client(self.endpoint, timeout=PATIENCE_S)

    def make_leader(self, member):
        """Return once all follow it."""
        target = member.call(methods.STATUS).header.member_id
        self.cluster.leader().call(methods.MOVE_LEADER, rpc.MoveLeaderRequest(targetID=target))
        assert self.cluster.leader() is member

    def write(self):
        """Returns the new revision."""
        return self.member.call(methods.PUT, rpc.PutRequest(key=b"k")).header.revision


class Workers(Served):
    """A member whose connections a worker takes, which may be `examined` too."""

    def __init__(self, stack, *, examined=True):
        super().__init__(stack, flags=["--workers=1"])
        wait_until(lambda: "workers take" in self.member.log_text(), "the worker")
        (self.worker,) = {*self.probes.pids} - {self.member.pid}
        self.pids = [self.member.pid, *[self.worker] * examined]
        self._is_examined = examined

    def wait_for_reports(self):
        """The main process copies the worker's counters once a second, and the snapshot is last."""

        def has_counted_a_snapshot():
            with urlopen(f"{self.member.url}/metrics", timeout=PATIENCE_S) as page:
                started = Samples(page.read().decode()).each("grpc_server_started_total")
            return any(count for labels, count in started if labels["grpc_method"] == "Snapshot")

        if self._is_examined:
            wait_until(has_counted_a_snapshot, "the worker's counters")


class Proxied(Served):
    """A member behind `pykvd gateway` or `pykvd grpc-proxy`; only the proxy is examined."""

    def __init__(self, stack, command, flags=()):
        super().__init__(stack)
        self.endpoint = f"127.0.0.1:{free_port()}"
        flags = f"--listen-addr={self.endpoint}", f"--endpoints={self.member.endpoint}", *flags
        proxy = stack.enter_context(subprocess.Popen([*PROBED.command, command, "start", *flags]))
        stack.callback(proxy.kill)
        self.pids = [proxy.pid]
        with Client(self.endpoint, timeout=PATIENCE_S, wait_for_server=True) as client:
            client.get("k")
