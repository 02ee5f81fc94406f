"""`pykvctl follow` on a large prefix, at rest and while its keys change.

The command only notes its revision, so the CPU time is that of `follow` itself. Memory is read in
the middle and at the end of the changes, and must not differ.
"""

import subprocess
import time
from pathlib import Path

import click

import pykvd
from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import cpu_seconds, lone_server, megabytes, tool_of
from tests.harness import wait_until

_CPU = "CPU time, s"
_BATCH = 100
_TICKS_PER_SECOND = 100


def _wait_for_run(revisions: Path, revision: int) -> None:
    def has_run() -> bool:
        return any(int(each) >= revision for each in revisions.read_text().split())

    wait_until(has_run, f"a run at revision {revision}", timeout=600, pause=0.05)


def _change(db: pykvd.Client, keys: int, rate: int, seconds: float) -> int:
    """Overwrite `rate` keys a second; returns the last revision."""
    begin = time.monotonic()
    each = max(1, rate // _TICKS_PER_SECOND)
    for first in range(0, max(1, int(rate * seconds)), each):
        time.sleep(max(0, begin + first / rate - time.monotonic()))
        value = f"{time.time_ns():064}"
        db.put_many({f"app/{n % keys:08}": value for n in range(first, first + each)})
    return db.put("app/last", str(time.time_ns())).revision


@click.command("follow", Measurement, help=__doc__, servers="pykvd")
@amount("--keys", 100_000, "Under the prefix.")
@amount("--rate", 1000, "Changes in a second.")
@amount("--seconds", 30.0, "Of each half of the changes; a tenth of it is at rest.")
def command(name: str, keys: int, rate: int, seconds: float) -> Readings:
    with lone_server(name) as server, pykvd.Client(server.endpoint, timeout=600) as db:
        for first in range(0, keys, _BATCH):
            db.put_many({f"app/{n:08}": "v" * 64 for n in range(first, first + _BATCH)})
        revisions = server.data.with_name("revisions")
        revisions.touch()
        words = "follow", "app/", "--", "sh", "-c", f"echo $ETCD_WATCH_REVISION >>{revisions}"
        flags = f"--endpoints={server.endpoint}", "--command-timeout=10m"
        program = tool_of("pykvd" if name == "etcd" else name, "etcdctl")
        with subprocess.Popen([*program, *flags, *words]) as follower:
            try:
                used = 0.0

                def figures() -> dict[str, float]:
                    nonlocal used
                    before, used = used, cpu_seconds(follower.pid)
                    return {_CPU: used - before, "memory, MB": megabytes(follower.pid)}

                _wait_for_run(revisions, 0)
                yield "start and first run", figures()
                time.sleep(seconds / 10)
                yield f"{seconds / 10:g} s at rest", figures()
                _wait_for_run(revisions, db.put("app/last", "").revision)
                yield "one change and its run", figures()
                for half in ("first", "second"):
                    revision = _change(db, keys, rate, seconds)
                    yield f"{half} {seconds:g} s of {rate} changes a second", figures()
                ended = time.monotonic()
                _wait_for_run(revisions, revision)
                yield "last change until its run", {"wait, s": time.monotonic() - ended}
            finally:
                follower.terminate()
