"""Two members without a collector: the one that is called, and one that can be frozen."""

import subprocess

import pykvd
from pykvd.client import Client, put
from pykvd.common.etcd.methods import WRITES_BEGIN
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import Ticket
from tests.harness import methods
from tests.harness.ports import free_port
from tests.harness.rpc import Client as PlainClient
from tests.harness.rpc import Failure
from tests.harness.server import Server, memory_directory
from tests.harness.wait import wait_until
from tests.integration.retention.heap import kept, stored
from tests.integration.retention.probes import PROBED, Probes
from tests.integration.retention.requests import LEASE, RIVAL

#: The log keeps no applied entry, and a frozen member causes no election.
OPTIONS = {
    "snapshot_count": 1,
    "snapshot_catchup_entries": 0,
    "election_timeout": 50_000,
    "bcrypt_cost": 4,
    "enable_v2": True,
    "unsafe_no_fsync": True,
}
FLAGS = [f"--{name.replace('_', '-')}={value}".lower() for name, value in OPTIONS.items()]


class Members:
    """`front` says how the called one runs: leader, follower, workers, proxy or embedded."""

    def __init__(self, stack, front):
        self._stack, self._front = stack, front
        self._home = stack.enter_context(memory_directory())
        self._probes = Probes(stack)
        self._start_members()
        self._plain = stack.enter_context(PlainClient(self.other.endpoint))
        with Client(self.other.endpoint, timeout=60) as client:
            self._choose_leader(client)
            self._fill(client)
        self.epoch = Ticket.FromString(self._plain.channel.unary_unary(WRITES_BEGIN)(b"")).epoch
        root = Client(self.other.endpoint, user="root", password="secret", timeout=60)
        self.root = stack.enter_context(root)
        if front == "proxy":
            self._start_proxy()

    def _directory(self, name):
        (self._home / name).mkdir()
        return self._home / name

    def _start_members(self):
        servers = {name: Server(PROBED, self._directory(name)) for name in ("called", "other")}
        called, self.other = servers.values()
        peers = ",".join(f"{name}=http://127.0.0.1:{it.peer_port}" for name, it in servers.items())
        for name, server in servers.items():
            server.flags = (*FLAGS, f"--name={name}", f"--initial-cluster={peers}")
            self._stack.callback(server.kill)
        self.endpoint = called.endpoint
        self.other.spawn()
        if self._front == "embedded":
            url = f"http://127.0.0.1:{called.peer_port}"
            urls = {"listen_peer_urls": url, "initial_advertise_peer_urls": url}
            config = pykvd.Config(name="called", initial_cluster=peers, **urls, **OPTIONS)
            embedded = pykvd.serve(config, data_dir=called.data, port=called.client_port)
            self.embedded = self._stack.enter_context(embedded)
        elif self._front == "workers":
            called.flags += ("--workers=1",)
            called.start()
            wait_until(lambda: "workers take" in called.log_text(), "the worker")
        else:
            called.start()
        self.other.wait_ready()

    def _choose_leader(self, client):
        follower, leader = self.endpoint, self.other.endpoint
        if self._front == "leader":
            follower, leader = leader, follower
        status = client.maintenance.status(leader)
        if status.leader != status.member_id:
            client.maintenance.move_leader(status.member_id, follower)

    def _fill(self, client):
        for lease in (LEASE, RIVAL):
            self._plain.call(methods.GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=600))
        client.put("taken/2", stored(100), lease=RIVAL)
        for first in range(0, 1500, 100):
            puts = (put(f"stored/{first + each}", stored(1000)) for each in range(100))
            client.txn().then(*puts).commit()
        client.quotas.set("full/", max_bytes=1)
        for user in ("root", "user"):
            client.auth.add_user(user, "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()

    def _start_proxy(self):
        address, log = f"127.0.0.1:{free_port()}", self._home / "proxy.log"
        words = "grpc-proxy", "start", f"--listen-addr={address}", f"--endpoints={self.endpoint}"
        with log.open("wb") as output:
            proxy = self._stack.enter_context(
                subprocess.Popen([*PROBED.command, *words], stderr=output)
            )
        self._stack.callback(proxy.kill)
        wait_until(lambda: "listening for" in log.read_text(), "the proxy")
        self.endpoint = address

    def token(self, user):
        """Log in, although an AuthDisable that was given up may still take effect."""
        login = rpc.AuthenticateRequest(name=user, password="secret")
        self.root.auth.enable()
        answer = self._plain.attempt(methods.AUTHENTICATE, login)
        return self.token(user) if isinstance(answer, Failure) else answer.token

    def kept(self):
        """What any process keeps, once the store is empty."""
        # At each search, because a write that was given up may still take effect.
        self.root.delete(b"\0", b"\0")
        self.root.compact(self.root.put("last", "").revision, physical=True)
        # A write takes earlier entries out of the logs.
        self.root.put("last", "")
        found = kept() if self._front == "embedded" else []
        return found + [each for pid in self._probes.pids for each in self._probes.call(pid, kept)]
