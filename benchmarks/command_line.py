"""What a call of pykvctl takes from start to exit, in multiples of an empty interpreter.

    python -m benchmarks.command_line

The commands run in turn, so that a change of load hits all alike; the figures are medians.
"""

import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

import pykvd

ROUNDS = 21


def main() -> None:
    """Print a line for each command."""
    program = str(Path(sys.executable).with_name("pykvctl"))
    commands = {
        "empty interpreter": [sys.executable, "-c", ""],
        "protobuf and our messages": [sys.executable, "-c", "import pykvd.pb.rpc_pb2"],
        "pykvctl put": [program, "put", "k", "v"],
        "pykvctl get": [program, "get", "k"],
        "pykvctl del": [program, "del", "k"],
    }
    if etcdctl := shutil.which("etcdctl"):
        commands["etcdctl get"] = [etcdctl, "get", "k"]
    times: dict[str, list[float]] = {name: [] for name in commands}
    with pykvd.serve() as server:
        environ = os.environ | {"ETCDCTL_ENDPOINTS": server.endpoint, "PYTHONDONTWRITEBYTECODE": ""}
        for _ in range(ROUNDS):
            for name, words in commands.items():
                started = time.perf_counter()
                subprocess.run(words, env=environ, stdout=subprocess.DEVNULL, check=True)
                times[name].append(time.perf_counter() - started)
    empty = statistics.median(times["empty interpreter"])
    for name, seconds in times.items():
        median = statistics.median(seconds)
        print(f"{name:26} {median * 1000:5.0f} ms {median / empty:5.1f} x")


if __name__ == "__main__":
    main()
