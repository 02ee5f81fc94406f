"""As the first process of a container, which Linux sends only the signals that it handles."""

import os
import shlex
import signal
import subprocess
import sys
from contextlib import contextmanager

import psutil
import pytest

from pykvd import Client
from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl.conftest import environment

FIRST = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--kill-child"]
#: A member that runs out of memory, and then cannot stop or run a handler of Python.
STUCK = """
from pykvd import cli
from pykvd.common.logs import background
from pykvd.server import member, process

async def start(self, **_):
    raise MemoryError

async def stop(self):
    sum(range(1 << 62))

member.Server.start, member.Server.stop, process.STUCK_S = start, stop, 1
# The log's thread cannot run once `stop` is stuck, so wait for it however busy the machine is.
background.WAIT_S = 60
cli.main([])
"""


@pytest.fixture(scope="module", autouse=True)
def _namespaces():
    if sys.platform != "linux" or subprocess.run([*FIRST, "true"], check=False).returncode:
        pytest.skip("needs user and PID namespaces")


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as started:
        yield started


@pytest.fixture
def client(server):
    with Client(server.endpoint) as client:
        client.put("k", "v")
        yield client


@contextmanager
def first_process(*words, **options):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*FIRST, sys.executable, *words], **pipes, **options) as outer:
        try:
            yield outer
        finally:
            outer.kill()


def status_after(outer, number):
    os.kill(psutil.Process(outer.pid).children()[0].pid, number)
    status = outer.wait(20)
    assert b"Traceback" not in outer.stderr.read()
    return status


def case(line, number, status, *, long=True):
    return pytest.param(line, number, status, marks=[pytest.mark.long] * long)


@pytest.mark.parametrize(
    ("line", "number", "status"),
    [
        case("watch k --rev=1", signal.SIGINT, 130, long=False),
        case("lease keep-alive {lease}", signal.SIGTERM, 143, long=False),
        case("lock l -- sh -c 'echo; exec sleep 600'", signal.SIGTERM, 255, long=False),
        case("lock l -- sh -c 'echo; exec sleep 600'", signal.SIGINT, 255),
        case("watch k --rev=1", signal.SIGTERM, 143),
        case("watch k --rev=1", signal.SIGHUP, 129),
        case("watch k --rev=1 -- sleep 600", signal.SIGTERM, 143),
        case("lease keep-alive {lease}", signal.SIGINT, 130),
        case("lock l", signal.SIGTERM, 0),
        case("elect e candidate", signal.SIGTERM, 0),
        case("top --count=600", signal.SIGTERM, 143),
        case("ui --no-browser", signal.SIGTERM, 143),
    ],
)
def test_a_pykvctl_command_running_as_pid_1_exits_on_a_signal(server, client, line, number, status):
    words = shlex.split(line.format(lease=f"{client.lease(600).id:x}"))
    with first_process("-m", "pykvctl", *words, env=environment(server)) as outer:
        assert outer.stdout.readline()
        assert status_after(outer, number) == status
    assert not client.count("l/", prefix=True)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_make_mirror_running_as_pid_1_exits_on_a_signal(server, client, number):
    words = ["make-mirror", "--prefix=k", f"--dest-prefix=/{number}/", server.url]
    with first_process("-m", "pykvctl", *words, env=environment(server)) as outer:
        wait_until(lambda: client.count(f"/{number}/", prefix=True), "a copy")
        assert status_after(outer, number) == 128 + number


def test_a_server_that_runs_out_of_memory_while_stopping_still_exits(tmp_path):
    with first_process("-c", STUCK, cwd=tmp_path) as outer:
        assert outer.wait(60)
        assert b"out of memory" in outer.stderr.read()
