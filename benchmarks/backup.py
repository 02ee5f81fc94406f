"""What archiving adds to a Put, and the cost of a restore.

The same load runs against a server with and without `--backup-to`, in turn. Then a store of
`--gigabytes` is archived, and restored by `pykvctl`: to a directory, and into a running server.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import click

import pykvd
from benchmarks.command import Measurement, amount
from benchmarks.errors import BenchmarkError
from benchmarks.generator import Duration, Generator
from benchmarks.measuring import measure_on, started_for
from benchmarks.report import CPU, RATE, Readings
from benchmarks.servers import fresh_cluster
from benchmarks.workloads import BY_NAME

VALUE_BYTES = 1_000_000
#: Of the values are in logs, the others in the snapshot.
LOG_SHARE = 0.1
#: Runs a command and prints its peak memory in KiB; a child of this process would inherit its peak.
_MEASURE = (
    "import resource, subprocess, sys; "
    "status = subprocess.call(sys.argv[1:], stdout=subprocess.DEVNULL); "
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss); sys.exit(status)"
)


def _put_cost(home: Path, seconds: float) -> Readings:
    workload, duration = BY_NAME["put-100"], Duration(seconds / 4, seconds)
    for row, flags in ("Put", []), ("Put, archived", [f"--backup-to={home}/puts"]):
        with Generator(2) as generator, started_for([workload], "pykvd", flags) as cluster:
            figures = measure_on(cluster, generator, workload, duration)
            cluster.servers[0].stop()
        if flags and not any(home.glob("puts/*/*-log-*")):
            raise BenchmarkError("the server has archived no changes")
        yield row, {RATE: figures[RATE], CPU: figures[CPU]}


def _fill(home: Path, count: int) -> None:
    """Archive `count` values to `home`/archive."""
    in_snapshot = int(count * (1 - LOG_SHARE))
    for place, numbers in (("", range(in_snapshot)), (home / "archive", range(in_snapshot, count))):
        config = pykvd.Config(backup_to=str(place), quota_backend_bytes=-1)
        with (
            pykvd.serve(config, data_dir=home / "old", port=0) as server,
            server.client() as client,
        ):
            while place and not any(home.glob("archive/*/0*")):
                time.sleep(0.1)
            for number in numbers:
                client.put(f"key/{number}", os.urandom(1000).ljust(VALUE_BYTES, b"\0"))


def _restore(home: Path, what: str, *flags: str) -> Readings:
    restore = ["-m", "pykvctl", "backup", "restore", str(home / "archive"), "--latest", *flags]
    started = time.monotonic()
    done = subprocess.run(
        [sys.executable, "-c", _MEASURE, sys.executable, *restore],
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise BenchmarkError(f"{what} failed: {done.stderr}")
    seconds = time.monotonic() - started
    yield what, {"time, s": seconds, "peak memory, MB": int(done.stdout) * 1024 / 1e6}


@click.command("backup", Measurement, help=__doc__, columns=["pykvd"])
@amount("--seconds", 8.0, "Of Puts; 0 for none.", zero=True)
@amount("--gigabytes", 3.0, "To restore; 0 for none.", zero=True)
def command(name: str, seconds: float, gigabytes: float) -> Readings:
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        if seconds:
            yield from _put_cost(home, seconds)
        if gigabytes:
            _fill(home, int(gigabytes * 1e9 / VALUE_BYTES))
            yield from _restore(home, "restore", f"--data-dir={home / 'new'}")
            with fresh_cluster(name, 1, ["--quota-backend-bytes=-1"]) as cluster:
                cluster.start()
                into = (f"--into={cluster.servers[0].endpoint}", "--prefix=key/", "--keys-only")
                yield from _restore(home, "restore with `--into`", *into)
