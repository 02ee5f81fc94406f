"""Serializable reads and renewals go on while the disk stands still."""

import shutil
import subprocess
from contextlib import contextmanager

import pytest

from tests.integration.daemon.processes import EXAMPLES, output, python
from tests.integration.daemon.stalls import outlast

#: Holds back each opening for writing while a file exists.
STALLING = """
import os, sys, time

def stall(event, arguments):
    if event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR):
        while os.path.exists({gate!r}):
            time.sleep(0.01)

sys.addaudithook(stall)
"""


def test_reads_and_lease_renewals_continue_while_the_daemons_file_opens_hang(path, monkeypatch):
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


@pytest.mark.long
def test_reads_and_lease_renewals_continue_while_the_file_system_is_frozen(tmp_path):
    (disk := tmp_path / "disk").mkdir()
    mount = 'mkfs.ext4 -qF "$0.image" 400M && mount -o loop "$0.image" "$0" && exec "$@"'
    command = ["unshare", "-m", "sh", "-c", mount, disk]
    if not shutil.which("fsfreeze") or subprocess.run([*command, "true"], check=False).returncode:
        pytest.skip("needs root, and a loop device")
    code = """
from tests.integration.daemon.stalls import frozen, outlast
outlast(path, lambda: frozen(os.path.dirname(path)))
"""
    output(*command, *python(code, disk / "app"), cwd=EXAMPLES.parent)
