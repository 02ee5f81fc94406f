"""PyPI's python-etcd, which speaks v2, and its own tests."""

import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness import PYKVD, Server, running

etcd = pytest.importorskip("etcd", reason="python-etcd is not installed")

#: Of python-etcd 0.4.5, against servers.
TESTS = 17


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with running(PYKVD, ["--enable-v2"]) as server:
        yield server


def test_python_etcd_can_read_write_watch_and_lock(server: Server) -> None:
    client = etcd.Client(port=server.client_port, allow_reconnect=True)
    client.write("/nodes/n1", "1")
    client.write("/nodes", "2", append=True)
    found = client.read("/nodes", recursive=True, sorted=True)
    assert [leaf.value for leaf in found.leaves] == ["2", "1"]
    with pytest.raises(etcd.EtcdCompareFailed):
        client.test_and_set("/nodes/n1", "3", "2")
    writer = threading.Timer(0.1, client.set, ("/watched", "new"))
    writer.start()
    assert client.watch("/watched", timeout=30).value == "new"
    writer.join()
    lock = etcd.Lock(client, "job")
    lock.acquire(lock_ttl=30)
    assert lock.is_acquired
    lock.release()
    assert client.leader["clientURLs"] == [server.url]


#: They wait for two seconds after they have started a server, which may take longer.
PATIENCE = """
import socket, time
from etcd.tests.integration.helpers import EtcdProcessHelper

start = EtcdProcessHelper.run

def run(self, number=1, *rest, **more):
    start(self, number, *rest, **more)
    until = time.monotonic() + 60
    for slot in range(number):
        while socket.socket().connect_ex(("127.0.0.1", self.port_range_start + slot)):
            assert time.monotonic() < until
            time.sleep(0.1)

EtcdProcessHelper.run = run
"""


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_test_suite_of_python_etcd_passes_against_pykvd(tmp_path: Path) -> None:
    """They start the program `etcd` and use it."""
    program = tmp_path / "etcd"
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m pykvd --enable-v2 "$@"\n')
    program.chmod(0o755)
    # Two modules that they import and hardly use.
    for name, text in (("nose", "nottest = lambda f: f\n"), ("OpenSSL", "crypto = None\n")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "__init__.py").write_text(text if name == "OpenSSL" else "")
        (tmp_path / name / "tools.py").write_text(text)
    (tmp_path / "patience.py").write_text(PATIENCE)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:asyncio"]
    command += ["-p", "patience"]
    command += ["--rootdir", str(tmp_path), "--pyargs", "etcd.tests.integration.test_simple"]
    path = f"{tmp_path}:{os.environ['PATH']}"
    python_path = os.pathsep.join([str(tmp_path), *sys.path])
    done = subprocess.run(
        command,
        check=False,
        cwd=tmp_path,
        capture_output=True,
        text=True,
        env={**os.environ, "PATH": path, "PYTHONPATH": python_path},
    )
    passed = re.search(r"(\d+) passed", done.stdout)
    assert passed, done.stdout
    assert int(passed[1]) >= TESTS, done.stdout
