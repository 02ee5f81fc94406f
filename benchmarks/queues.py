"""What a queue's calls and workers cost: with a backlog, beside many other jobs, and while idle.

A request is one job. Each pykvd is called by its own client, and etcd by this checkout's.
"""

import json
import subprocess
from pathlib import Path

import click

from benchmarks.command import Measurement, amount, only
from benchmarks.report import Readings
from benchmarks.servers import lone_server, python_of

_SCRIPT = Path(__file__).with_name("queue_loads.py")
#: For each load, how many times as large its second input is.
_GROWTH = {
    "backlog": 100,
    "beside ready": 1000,
    "beside delayed": 1000,
    "beside failed": 1000,
    "slots": 100,
    "idle queues": 10,
    "idle workers": 10,
}


@click.command("queues", Measurement, help=__doc__, side_by_side=True)
@only(_GROWTH)
@amount("--jobs", 20, "In the small backlog.")
@amount("--beside", 100, "The fewer ready, delayed or failed jobs beside single calls.")
@amount("--queues", 40, "The fewer idle queues.")
@amount("--workers", 10, "The fewer idle workers.")
@amount("--seconds", 6.0, "For idle queues, which poll every 3 s; a third for idle workers.")
def command(
    name: str, rows: list[str], *, jobs: int, beside: int, queues: int, workers: int, seconds: float
) -> Readings:
    sizes = {"backlog": jobs, "slots": jobs, "idle queues": queues, "idle workers": workers}
    python = python_of("pykvd" if name == "etcd" else name)
    for load in rows:
        small = sizes.get(load, beside)
        duration = seconds if load == "idle queues" else seconds / 3
        for size in (small, small * _GROWTH[load]):
            # Each input gets a new server, which has no keys from earlier ones.
            with lone_server(name) as server:
                words = load, server.client_port, server.pid, size, duration
                output = subprocess.check_output([*python, _SCRIPT, *map(str, words)], timeout=600)
            yield from json.loads(output).items()
