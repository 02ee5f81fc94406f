"""Serializable reads and renewals go on while the disk stands still."""

import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.daemon.processes import EXAMPLES, output, python

#: Holds back each opening for writing while a file exists.
STALLING = """
import os, sys, time

def stall(event, arguments):
    if event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR):
        while os.path.exists({gate!r}):
            time.sleep(0.01)

sys.addaudithook(stall)
"""


def outlast(path, stalled):
    with pykvd.open(path, timeout=60) as db, ThreadPoolExecutor() as pool:
        renewed, new = db.lease(600), db.lease(6000)
        renewed.refresh()
        db.put("k", "v")
        with stalled():
            waiting = [pool.submit(new.refresh), pool.submit(db.put, "large", bytes(1 << 20))]
            end = time.monotonic() + 2  # so that the periodic work comes too

            def has_served():
                assert db.get("k", serializable=True, timeout=20)
                assert renewed.refresh(timeout=20)
                return time.monotonic() > end

            wait_until(has_served, "the end of the stall", pause=0.1)
            # A kill would forget this renewal, so it must not be promised yet.
            assert not waiting[0].done()
        assert all(each.result() for each in waiting)
    db.wait_stopped()


def test_files_that_do_not_open(path, monkeypatch):
    gate = path.with_name("stalled")
    path.with_name("sitecustomize.py").write_text(STALLING.format(gate=str(gate)))
    monkeypatch.syspath_prepend(path.parent)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")  # or an import would stall too

    @contextmanager
    def stalled():
        gate.touch()
        try:
            yield
        finally:
            gate.unlink()

    outlast(path, stalled)


@contextmanager
def frozen(disk):
    assert os.path.ismount(disk)
    subprocess.run(["fsfreeze", "-f", disk], check=True)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "-u", disk], check=True)


@pytest.mark.long
def test_a_frozen_file_system(tmp_path):
    (disk := tmp_path / "disk").mkdir()
    mount = 'mkfs.ext4 -qF "$0.image" 400M && mount -o loop "$0.image" "$0" && exec "$@"'
    command = ["unshare", "-m", "sh", "-c", mount, disk]
    if not shutil.which("fsfreeze") or subprocess.run([*command, "true"], check=False).returncode:
        pytest.skip("needs root, and a loop device")
    code = """
outlast(path, lambda: frozen(os.path.dirname(path)))
"""
    output(*command, *python(code, disk / "app"), cwd=EXAMPLES.parent)
