"""The processes around a directory of `pykvd.open`."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

import pykvd
from pykvd.client import EtcdError
from pykvd.common.sockets.unix_sockets import connect_unix
from pykvd.common.version import VERSION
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


def log_of(path):
    return (path / "daemon" / "server.log").read_text()


def starts(path):
    return log_of(path).count('"starting pykvd"')


def stored(path):
    return json.loads((path / "daemon" / "settings.json").read_text())["settings"]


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


def pykvctl(*words):
    """The finished command, with all that it printed as `stdout`."""
    command = [BIN / "pykvctl", "--command-timeout=60s", *words]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(command, text=True, timeout=120, check=False, **pipes)


def http_get(path, page):
    with connect_unix(str(path / "daemon" / "socket"), 30) as connection:
        connection.sendall(f"GET {page} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        with connection.makefile() as answer:
            return answer.read()


def copy_of_release(folder, version):
    """Install today's code under a version; returns the options of a process that uses it."""
    file = shutil.copytree(pykvd.__path__[0], folder / "pykvd") / "common" / "version.py"
    file.write_text(file.read_text().replace(f'"{VERSION}"', f'"{version}"'))
    for library in Path(pykvd.__path__[0]).parent.glob("pykvd__mypyc.*"):
        shutil.copy(library, folder)
    return {"cwd": folder.parent, "env": os.environ | {"PYTHONPATH": str(folder)}}


HOLDER = """
db = pykvd.open(path, pykvd.Config(**{}), timeout=60)
print(flush=True)
for _ in sys.stdin:
    print(db.get_text("k"), flush=True)
"""
