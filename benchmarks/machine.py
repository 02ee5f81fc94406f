"""Where and when a table was made."""

import os
import platform
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from statistics import median

from benchmarks.report import number
from benchmarks.servers import kind_of, python_of


def version(name: str) -> str:
    """A server's release and build. Raises BenchmarkError if there is no such server."""
    if name in ("empty", "sampled", "counted"):
        return name
    told = subprocess.check_output([*kind_of(name).command, "--version"], text=True)
    return told.splitlines()[0].replace(" Version:", "") + " compiled" * ("Build: compiled" in told)


def python_version(name: str) -> str:
    """The version of the Python that runs a server, as in "Python 3.11.2"."""
    return subprocess.check_output([*python_of(name), "--version"], text=True).strip()


def describe(servers: Iterable[str]) -> str:
    """A list of the versions, the machine and the date."""
    return (
        f"- {', '.join([*map(version, servers), _interpreter()])}\n"
        f"- {_cpu_model()}, {os.cpu_count()} cores, Linux {platform.release().split('-')[0]}\n"
        f"- a write and fdatasync of 256 B take {number(sync_seconds() * 1e3)} ms\n"
        f"- {datetime.now(UTC):%Y-%m-%d}"
    )


def _interpreter() -> str:
    python = f"CPython {platform.python_version()}"
    if sys.base_prefix == "/usr":
        # Debian optimizes its build without saying so in the configuration.
        return f"{python} of {platform.freedesktop_os_release()['PRETTY_NAME']}"
    optimized = "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
    return f"{python} {'with' if optimized else 'without'} profile-guided optimization"


def _cpu_model() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    names = [line.split(":", 1)[1].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.machine()


def sync_seconds() -> float:
    """The median time of a small write and its sync."""
    times = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(50):
            begin = time.perf_counter()
            file.write(bytes(256))
            os.fdatasync(file.fileno())
            times.append(time.perf_counter() - begin)
    return median(times)
