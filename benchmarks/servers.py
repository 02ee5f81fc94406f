"""The tests' members and clusters, with their data on a disk, and with what /proc says of them."""

import os
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.errors import BenchmarkError
from pykvd.net.tls.self_signed import KeyPair
from pykvd.pb import rpc_pb2
from tests.harness import PYKVD, Failure, Kind, free_port, newest_etcd, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.methods import RANGE
from tests.harness.releases import RELEASES, released
from tests.integration.cluster import cluster as harness

REPOSITORY = Path(__file__).parents[1]
_FLAGS = (f"--quota-backend-bytes={8 << 30}", "--log-level=error", "--bcrypt-cost=4")
_READY_SECONDS = 600.0
_MODULES = {
    "pykvd": "pykvd",
    "empty": "benchmarks.responder",
    "sampled": "benchmarks.sampled",
    "counted": "benchmarks.counted",
}


def python_of(name: str) -> tuple[str, ...]:
    """The command of an interpreter that imports this checkout, a release, or a directory.

    If the directory is a virtual environment, its interpreter imports this checkout.
    """
    root = REPOSITORY if name in _MODULES else Path(name).resolve()
    if (root / "pyvenv.cfg").is_file():
        return "env", f"PYTHONPATH={REPOSITORY}", str(root / "bin" / "python"), "-P"
    if name in RELEASES:
        root = REPOSITORY / "build" / "releases" / name
        if not root.exists():
            released(name, root)
    if not (root / "pykvd" / "__main__.py").is_file():
        raise BenchmarkError(f"{name} is not etcd, {', '.join(_MODULES)} or a directory with pykvd")
    return "env", f"PYTHONPATH={root}", sys.executable, "-P"


def kind_of(name: str) -> Kind:
    """How to start a server. It is never forked, which would falsify its start and its memory."""
    if name != "etcd":
        return Kind(name, (*python_of(name), "-m", _MODULES.get(name, "pykvd")), (), PYKVD.ready)
    version, kind = newest_etcd()
    if not version:
        raise BenchmarkError("there is no etcd on the PATH or in PYKVD_TEST_ETCD")
    return kind


def tool_of(name: str, tool: str) -> tuple[str, ...]:
    """The command of `tool`, etcdctl or etcdutl, or of the pykvctl that does its work."""
    if name != "etcd":
        return *python_of(name), "-m", "pykvctl"
    server = Path(kind_of(name).command[0])
    # Before 3.5, etcdctl has the commands of etcdutl.
    return (shutil.which(server.with_name(tool)) or str(server.with_name("etcdctl")),)


class Server(harness.Member):
    """A member that is ready when it answers a Range."""

    tls_port = 0
    #: Where the other members reach it, if that is not its peer port.
    relay_port = 0

    @property
    def peer_url(self) -> str:
        """The URL that it advertises to the other members."""
        scheme = "https" if self.tls_port else "http"
        return f"{scheme}://127.0.0.1:{self.relay_port or self.peer_port}"

    def wait_ready(self, revision: int = 0) -> None:
        """Wait for a linearizable Range, or for a serializable one that has `revision`."""
        request = rpc_pb2.RangeRequest(key=b"any", serializable=bool(revision))

        def answers() -> bool:
            self.check()
            reply = self.ask(RANGE, request)
            return not isinstance(reply, Failure) and reply.header.revision >= revision

        wait_until(answers, f"{self.kind.name} to answer", _READY_SECONDS, pause=0.01)

    def check(self) -> None:
        """Raise BenchmarkError, with the end of its log, when it has exited."""
        if not self.running:
            raise BenchmarkError(f"{self.kind.name} is gone:\n{self.log_tail()}")

    def signal(self, number: int) -> None:
        """Send it a signal."""
        os.kill(self.pid, number)

    def counter(self, name: str, files: str = "status") -> int:
        """The sum of a field of the process's files in /proc."""
        return _counter(self.pid, name, files)

    def has_port(self, port: int) -> bool:
        """Whether one of its TCP sockets has this local port."""
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}")}
        for descriptor in Path(f"/proc/{self.pid}/fd").glob("*"):
            with suppress(FileNotFoundError):
                if str(descriptor.readlink()) in sockets:
                    return True
        return False

    def megabytes(self, *, mapped_files: bool = False) -> float:
        """Its resident memory."""
        return self.counter("VmRSS" if mapped_files else "RssAnon") * 1024 / 1e6

    def wake_ups(self) -> int:
        """The voluntary context switches of its threads."""
        return wake_ups(self.pid)

    def thread_seconds(self) -> dict[int, float]:
        """CPU time of each thread, also of its workers, by id."""
        found = (each for pid in self._family() for each in _read(pid, "task/*/schedstat"))
        return {int(file.parent.name): int(text.split()[0]) / 1e9 for file, text in found}

    def cpu_seconds(self) -> float:
        """Its CPU time and that of its workers, with the threads that have ended."""
        return sum(map(cpu_seconds, self._family()))

    def _family(self) -> list[int]:
        children = " ".join(text for _, text in _read(self.pid, "task/*/children"))
        return [self.pid, *map(int, children.split())]


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process, without its children."""
    # The id that clock_getcpuclockid(3) gives; Python lacks that call.
    return time.clock_gettime(~pid << 3 | 2)


def megabytes(pid: int) -> float:
    """The resident memory of a process, without mapped files."""
    return _counter(pid, "RssAnon", "status") * 1024 / 1e6


def wake_ups(pid: int) -> int:
    """The voluntary context switches of a process's threads."""
    return _counter(pid, "voluntary_ctxt_switches", "task/*/status")


def _counter(pid: int, name: str, files: str) -> int:
    lines = (line for _, text in _read(pid, files) for line in text.splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def _read(pid: int, pattern: str) -> Iterator[tuple[Path, str]]:
    for file in Path(f"/proc/{pid}").glob(pattern):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            yield file, file.read_text()


class Cluster(harness.Cluster):
    """Made by `fresh_cluster`."""

    def __init__(
        self, kind: Kind, home: Path, size: int, flags: Sequence[str], secure: bool, relayed: bool
    ) -> None:
        self.kind, self._secure, self._relayed = kind, secure, relayed
        self.servers: list[Server] = []
        self.relays: dict[int, int] = {}
        self.authority = CertificateAuthority(home)
        pair = self.authority.issue("benchmark")
        self.certificate = KeyPair(str(pair.cert), str(pair.key))
        tls = [f"cert-file={pair.cert}", f"key-file={pair.key}", "client-cert-auth"]
        tls.append(f"trusted-ca-file={self.authority.file}")
        tls = [f"--{side}{flag}" for side in ("", "peer-") for flag in tls if secure]
        super().__init__(home, harness.NAMES[:size], [*_FLAGS, *tls, *flags])

    def make_member(self, name: str) -> Server:
        """Add a member to `servers`."""
        server = Server(name, self.home / name, self.flags)
        server.kind = self.kind
        if self._secure:
            server.tls_port = port = free_port()
            server.flags += (f"--listen-client-urls={server.url},https://127.0.0.1:{port}",)
        if self._relayed:
            server.flags += (f"--listen-peer-urls={server.peer_url}",)
            server.relay_port = free_port()
            self.relays[server.relay_port] = server.peer_port
        self.servers.append(server)
        return server

    def leader_first(self) -> list[Server]:
        """The members, once they agree on a leader. Raises BenchmarkError if one has exited."""
        for server in self.servers:
            server.check()
        leader = self.leader() if len(self.servers) > 1 else None
        return sorted(self.servers, key=lambda server: server is not leader)

    def cpu_seconds(self) -> float:
        """CPU time of all members."""
        return sum(server.cpu_seconds() for server in self.servers)


@contextmanager
def fresh_cluster(
    name: str,
    size: int = 3,
    flags: Sequence[str] = (),
    *,
    secure: bool = False,
    relayed: bool = False,
    launcher: Sequence[str] = (),
) -> Iterator[Cluster]:
    """A cluster that is not started yet; afterwards it is killed and its data is removed.

    With `secure` peers use mutual TLS, and so do clients at the TLS ports. With `relayed` peers
    reach each other only while `relays` are relayed. `launcher` must become the server's process.
    """
    kind = kind_of(name)
    kind = replace(kind, command=(*launcher, *kind.command))
    with TemporaryDirectory(prefix="benchmark-") as home:
        cluster = Cluster(kind, Path(home), size, flags, secure, relayed)
        try:
            yield cluster
        finally:
            for server in cluster:
                server.kill()


@contextmanager
def lone_server(name: str, *flags: str) -> Iterator[Server]:
    """The running member of a fresh cluster of one."""
    with fresh_cluster(name, 1, flags) as cluster:
        cluster.start()
        yield cluster.servers[0]
