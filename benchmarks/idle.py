"""What a member costs while no client calls it: alone, and as leader and follower of three.

    python -m benchmarks.idle [--servers pykvd,etcd] [--keys 10000] [--seconds 30]

All servers run at the same time, so that other load on the machine hits them alike. The figures
come from /proc. A wake-up is a voluntary context switch of any thread. `written` counts the bytes
of all write calls, to sockets too, and `to disk` those that reach the disk. The lone member
also listens with TLS.
"""

import argparse
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import uvloop

from benchmarks.cluster import fresh_cluster
from benchmarks.servers import Server, fresh_server, server_names
from benchmarks.workloads import dataset

ROLES = ("alone", "leader", "follower")
#: For the last commit, the first probes and late imports.
SETTLE_SECONDS = 10.0
COLUMNS = ("CPU ms/s", "wake-ups/s", "written B/s", "to disk B/s", "resident MB", "anonymous MB")


class Usage(NamedTuple):
    """What a process has used since its start."""

    cpu_ms: float
    wake_ups: int
    written: int
    to_disk: int


def usage(server: Server) -> Usage:
    """Read a server's counters."""
    process, wake_ups = Path(f"/proc/{server.pid}"), 0
    for task in (process / "task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            wake_ups += _field(task / "status", "voluntary_ctxt_switches")
    written, to_disk = (_field(process / "io", name) for name in ("wchar", "write_bytes"))
    return Usage(server.cpu_seconds() * 1000, wake_ups, written, to_disk)


def _field(file: Path, name: str) -> int:
    return int(dict(line.split(":", 1) for line in file.read_text().splitlines())[name])


def start(name: str, keys: int, stack: ExitStack) -> list[Server]:
    """A member for each of ROLES, with `keys` keys; `stack` ends them."""
    root = Path(tempfile.gettempdir())
    alone = stack.enter_context(fresh_server(name, root))
    cluster = stack.enter_context(fresh_cluster(name, root))
    for servers in (alone, cluster):
        servers.start()
        uvloop.run(dataset.load(servers.ports()[0], keys, dataset.VALUE_SIZE))
    return [alone, *map(cluster.server, cluster.ports()[:2])]


def measure(servers: Sequence[Server], seconds: float) -> list[list[float]]:
    """The figures of COLUMNS for each server. Raises BenchmarkError if one has exited."""
    before = [usage(server) for server in servers]
    time.sleep(seconds)
    rows = []
    for server, earlier in zip(servers, before, strict=True):
        server.check()
        rates = [(new - old) / seconds for old, new in zip(earlier, usage(server), strict=True)]
        memory = server.memory()
        rows.append([*rates, memory.total / 1e6, memory.anonymous / 1e6])
    return rows


def main() -> None:
    """Print a table with a row for each role and server."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd")
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=30.0)
    options = parser.parse_args()
    with ExitStack() as stack:
        started = [start(name, options.keys, stack) for name in options.servers]
        members = [(role, each[n]) for n, role in enumerate(ROLES) for each in started]
        time.sleep(SETTLE_SECONDS)
        rows = measure([server for _, server in members], options.seconds)
    print(f"| member | server | {' | '.join(COLUMNS)} |")
    print(f"| --- | --- |{' ---: |' * len(COLUMNS)}")
    for (role, server), (cpu, *others) in zip(members, rows, strict=True):
        print(f"| {role} | {server.name} | {cpu:.2f} | {' | '.join(f'{n:.0f}' for n in others)} |")


if __name__ == "__main__":
    main()
