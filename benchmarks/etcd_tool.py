"""`python -m benchmarks.etcd_tool`: the servers under the load of etcd's own `benchmark`.

Build that program from `tools/benchmark` of etcd's source, and put it on the PATH. Each round has
fresh servers, which take turns. Ratios are to the last server; more is better.
"""

import argparse
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.cluster import fresh_cluster
from benchmarks.errors import BenchmarkError
from benchmarks.machine import describe
from benchmarks.servers import fresh_server, server_names

_PUT = "put --key-size=8 --sequential-keys --key-space-size=1000000 --val-size="
_STM = "stm --keys=10000 --keys-per-txn=3 --isolation=s"
_TIMEOUT_S = 300


class Row(NamedTuple):
    """A command of the tool, with ten callers on each connection to the leader."""

    command: str
    callers: int
    calls: int


ROWS = {
    "put-100": Row(f"{_PUT}256", 100, 30_000),
    "put-1000": Row(f"{_PUT}256", 1000, 40_000),
    "put-10k-100": Row(f"{_PUT}10000", 100, 10_000),
    "stm-100": Row(_STM, 100, 6000),
    "cluster-put-1000": Row(f"{_PUT}256", 1000, 30_000),
    "cluster-put-1": Row(f"{_PUT}256", 1, 2000),
    "cluster-range-1000": Row("range key --consistency=l", 1000, 40_000),
    "cluster-stm-100": Row(_STM, 100, 5000),
}


def measure(server: str, name: str, data_root: Path) -> tuple[float, float]:
    """Calls a second, and the servers' CPU time for a call in microseconds."""
    row, fresh = ROWS[name], fresh_cluster if name.startswith("cluster") else fresh_server
    with fresh(server, data_root) as target:
        target.start()
        command = ["benchmark", f"--endpoints=127.0.0.1:{target.ports()[0]}", *row.command.split()]
        command += [f"--clients={row.callers}", f"--conns={max(1, row.callers // 10)}"]
        command.append(f"--total={row.calls}")
        before = target.cpu_seconds()
        done = subprocess.run(
            command, check=False, capture_output=True, text=True, timeout=_TIMEOUT_S
        )
        seconds = target.cpu_seconds() - before
    rate = re.search(r"Requests/sec:\s+([\d.]+)", done.stdout)
    if not rate or "Error distribution" in done.stdout:
        raise BenchmarkError(f"{name} failed on {server}:\n{done.stdout or done.stderr}")
    return float(rate[1]), seconds / row.calls * 1e6


def main() -> None:
    """Print the medians of each row and server."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.etcd_tool", description=__doc__)
    parser.add_argument("--servers", type=server_names, default="pykvd,etcd", help="or directories")
    parser.add_argument("--only", type=re.compile, default="", help="a pattern for names of rows")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--data-root", type=Path, default=Path(tempfile.gettempdir()))
    options = parser.parse_args()
    if not shutil.which("benchmark"):
        parser.exit(1, "`benchmark` is not on the PATH: build it from etcd's tools/benchmark\n")
    print(*describe(options.servers, options.data_root), "", sep="\n")
    print("| row | server | calls a second | ratio | CPU us a call | ratio |")
    print("| --- " * 6 + "|")
    for name in filter(options.only.search, ROWS):
        rounds = [
            [measure(server, name, options.data_root) for server in options.servers]
            for _ in range(options.rounds)
        ]
        medians = [
            (median(rate for rate, _ in own), median(cpu for _, cpu in own))
            for own in zip(*rounds, strict=True)
        ]
        last_rate, last_cpu = medians[-1]
        for server, (rate, cpu) in zip(options.servers, medians, strict=True):
            cells = f"{rate:,.0f} | {rate / last_rate:.2f} | {cpu:.1f} | {last_cpu / cpu:.2f}"
            print(f"| {name} | {server} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
