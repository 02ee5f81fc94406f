"""The load of etcd's own `benchmark`.

Build that program with `go build ./tools/benchmark` in etcd's source, and put it on the PATH. Each
row has fresh servers. A single client knows all members and calls them in turn. Many
callers share connections to the leader, ten on each.
"""

import re
import subprocess

import click

from benchmarks.command import Measurement, amount, only
from benchmarks.errors import BenchmarkError
from benchmarks.report import CPU, RATE, Readings
from benchmarks.servers import fresh_cluster

_PUT = "put --key-size=8 --sequential-keys --key-space-size=1000000 --val-size="
_STM = "stm --keys=10000 --keys-per-txn=3 --isolation=s"
#: The label, the tool's command, the callers and the calls.
ROWS = {
    "put-1": ("Put, 1 client", f"{_PUT}256", 1, 3000),
    "put": ("Put, 100 clients", f"{_PUT}256", 100, 30_000),
    "put-1000": ("Put, 1000 clients", f"{_PUT}256", 1000, 40_000),
    "put-10k": ("Put of 10 kB, 100 clients", f"{_PUT}10000", 100, 10_000),
    "stm": ("STM transaction, 100 clients", _STM, 100, 6000),
    "cluster-put-1": ("3 members: Put, 1 client", f"{_PUT}256", 1, 1500),
    "cluster-put": ("3 members: Put, 1000 clients", f"{_PUT}256", 1000, 30_000),
    "cluster-get": ("3 members: Get, 1000 clients", "range key --consistency=l", 1000, 40_000),
    "cluster-stm": ("3 members: STM transaction, 100 clients", _STM, 100, 5000),
}


@click.command("etcd-tool", Measurement, help=__doc__, side_by_side=True, needs="benchmark")
@only(ROWS)
@amount("--scale", 1.0, "Multiplies the number of calls.")
def command(name: str, rows: list[str], scale: float) -> Readings:
    for row in rows:
        label, load, callers, calls = ROWS[row]
        calls = max(callers, round(calls * scale))
        words = ["benchmark", *load.split(), f"--total={calls}", f"--clients={callers}"]
        words.append(f"--conns={max(1, callers // 10)}")
        with fresh_cluster(name, 3 if row.startswith("cluster") else 1) as cluster:
            cluster.start()
            known = cluster.leader_first()[: None if callers == 1 else 1]
            words.append(f"--endpoints={','.join(each.endpoint for each in known)}")
            before = cluster.cpu_seconds()
            done = subprocess.run(words, check=False, capture_output=True, text=True, timeout=300)
            seconds = cluster.cpu_seconds() - before
        rate = re.search(r"Requests/sec:\s+([\d.]+)", done.stdout)
        if not rate or "Error distribution" in done.stdout:
            raise BenchmarkError(f"{label}:\n{done.stdout or done.stderr}")
        yield label, {RATE: float(rate[1]), CPU: seconds / calls * 1e6}
