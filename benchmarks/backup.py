"""`python -m benchmarks.backup`: what archiving adds to a Put, and the memory of a restore.

The same load runs against a server with and without `--backup-to`, in turn. Then a store of
`--gigabytes` is archived, and restored by `pykvctl`: to a directory, and into a running server.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

import pykvd
from benchmarks.cost import measure
from benchmarks.errors import BenchmarkError
from benchmarks.generator import Duration, Generator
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


def put_cost(rounds: int, seconds: float) -> None:
    """Print the CPU time of a Put with and without backups."""
    costs: dict[bool, list[float]] = {False: [], True: []}
    duration = Duration(seconds / 4, seconds)
    with Generator(2) as generator:
        for archives in [False, True] * rounds:
            with tempfile.TemporaryDirectory() as place:
                variables = {"ETCD_BACKUP_TO": place} if archives else {}
                with patch.dict(os.environ, variables):
                    cost, rate = measure(generator, BY_NAME["put-100"], "pykvd", duration)
                if archives and not any(Path(place).glob("*/*-log-*")):
                    raise BenchmarkError("the server has archived no changes")
            costs[archives].append(cost)
            print(f"  backups={archives}: {cost:.2f} us, {rate:,.0f}/s", file=sys.stderr)
    for name, pick in (("median", statistics.median), ("least", min)):
        plain, archived = pick(costs[False]), pick(costs[True])
        print(
            f"put {name}: {plain:.2f} us, archived {archived:.2f} us, {archived / plain - 1:+.1%}"
        )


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


def _restore(home: Path, what: str, *flags: str) -> None:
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
    print(f"{what}: {time.monotonic() - started:.0f} s, {int(done.stdout) * 1024 / 1e6:.0f} MB")


def restore_memory(gigabytes: float) -> None:
    """Print the time and the peak resident memory of restores."""
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        _fill(home, int(gigabytes * 1e9 / VALUE_BYTES))
        _restore(home, f"restore of {gigabytes:g} GB", f"--data-dir={home / 'new'}")
        config = pykvd.Config(quota_backend_bytes=-1)
        with pykvd.serve(config, data_dir=home / "empty", port=0) as server:
            into = (f"--into={server.endpoint}", "--prefix=key/", "--keys-only")
            _restore(home, "the same with --into", *into)


def main(arguments: Sequence[str]) -> None:
    """Run both parts; 0 rounds or gigabytes leave one out."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.backup", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=8.0, help="measured in each round")
    parser.add_argument("--gigabytes", type=float, default=3.0)
    options = parser.parse_args(arguments)
    if options.rounds:
        put_cost(options.rounds, options.seconds)
    if options.gigabytes:
        restore_memory(options.gigabytes)


if __name__ == "__main__":
    main(sys.argv[1:])
