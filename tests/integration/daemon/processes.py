"""The processes around a directory of `pykvd.open`."""

import os
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from pykvd.client import EtcdError
from tests.harness import wait_until

BIN = Path(sys.executable).parent
EXAMPLES = Path(__file__).parents[3] / "examples"


def daemons(below):
    """The live daemons and launchers of the directories below a path."""
    return [
        each
        for each in psutil.process_iter(["cmdline"])
        if (words := each.info["cmdline"] or [])[-2:-1] == ["pykvd.daemon"]
        and Path(words[-1]).is_relative_to(below)
    ]


def daemon(path):
    return psutil.Process(int((path / "daemon" / "pid").read_text()))


def has_ended(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1
    return True


def kill(path):
    process = daemon(path)
    process.kill()
    wait_until(lambda: has_ended(process), "the daemon's death")


def wait_for_reason(call, text):
    """Each call must fail; one that times out before the daemon has started cannot say why."""

    def says_it():
        with pytest.raises((EtcdError, TimeoutError)) as caught:
            call()
        errors.append(caught.value)
        return text in str(caught.value)

    errors = []
    wait_until(says_it, f"an error with {text!r}")
    return errors[-1]


def starts(path):
    return (path / "daemon" / "server.log").read_text().count('"starting pykvd"')


@contextmanager
def running(*command, **options):
    """A process group with pipes, which is killed after the block."""
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, **options}
    with subprocess.Popen(list(map(str, command)), process_group=0, **options) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, 9)


def python(code, path):
    """The command for a program in which `path` names the directory."""
    return sys.executable, "-c", f"import os, sys, pykvd\npath = {str(path)!r}\n{code}"


def output(*command, **options):
    """What a command prints; it must succeed, and leave its pipes to no other process."""
    done = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, timeout=120, check=False, **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
