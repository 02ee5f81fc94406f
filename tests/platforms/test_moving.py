"""A data directory and a snapshot move between this machine and arm64, which qemu emulates."""

import shutil
import subprocess
import sys
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, Server

ARM64 = str(Path(__file__).parents[2] / ".platforms/arm64/python/bin/emulated")
BOTH_WAYS = pytest.mark.parametrize(
    ("here", "there"), [(sys.executable, ARM64), (ARM64, sys.executable)], ids=["to", "from"]
)


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    monkeypatch.setattr("tests.harness.server.START_TIMEOUT", 180.0)  # qemu on a busy machine


@contextmanager
def serving(python, home):
    home.mkdir(exist_ok=True)
    server = Server(replace(PYKVD, command=(python, "-m", "pykvd")), home, ["--bcrypt-cost=4"])
    try:
        server.start()
        with Client(server.endpoint, timeout=60) as client:
            yield server, client
    finally:
        server.kill()


def fill(client):
    lease = client.lease(3600)
    for number in range(200):
        client.put(b"k\xff%d" % (number % 150), bytes([number]) * number**2)
    client.put("leased", "v", lease=lease.id)
    client.compact(20)
    client.delete(b"k\xff1", prefix=True)
    client.auth.add_user("user", "password")


def contents(client):
    """The keys with their revisions and leases, now and earlier, and the users."""
    keys = [list(client.range("", prefix=True, revision=at).kvs) for at in (0, 100)]
    assert all(keys)
    return keys, client.auth.users()


def test_the_emulated_python_and_its_children_run_on_arm64():
    child = "import subprocess, sys; subprocess.run([sys.executable, '-m', 'platform'])"
    assert b"aarch64" in subprocess.check_output([ARM64, "-c", child])


@BOTH_WAYS
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_data_directory_copied_between_architectures_keeps_its_contents(
    here, there, end, tmp_path
):
    with serving(here, tmp_path / "old") as (server, client):
        fill(client)
        before = contents(client)
        getattr(server, end)()
    shutil.copytree(tmp_path / "old/data", tmp_path / "new/data")
    with serving(there, tmp_path / "new") as (_, client):
        assert contents(client) == before
        client.put("more", "v")


@BOTH_WAYS
def test_a_snapshot_restores_on_the_other_architecture(here, there, tmp_path):
    def pykvctl(python, *words):
        subprocess.run([python, "-m", "pykvctl", "snapshot", *words], cwd=tmp_path, check=True)

    with serving(here, tmp_path / "old") as (server, client):
        fill(client)
        before = contents(client)
        pykvctl(here, "save", "s.db", f"--endpoints={server.url}", "--dial-timeout=60s")
    pykvctl(there, "verify", "s.db")
    pykvctl(there, "restore", "s.db", "--data-dir=new/data")
    with serving(there, tmp_path / "new") as (_, client):
        assert contents(client) == before
        client.put("more", "v")
