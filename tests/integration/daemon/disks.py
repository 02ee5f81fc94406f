"""Small disks, and the rights and backups that tests of a directory's place need."""

import os
import shutil
import subprocess
from contextlib import suppress

import pytest

from pykvd import backup
from pykvd.store.archive import ArchiveError
from tests.integration.daemon.processes import EXAMPLES, output, python
from tests.integration.store.small_disk import ON_A_SMALL_DISK, in_namespace

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def has_backup(archive):
    with suppress(ArchiveError):
        return backup.list(archive)


ON_DISK = """
import contextlib, pathlib, pytest
from pykvd.client.errors import NoSpace
from tests.harness import wait_until
from tests.integration.daemon.processes import kill, starts
path = pathlib.Path(path)
other = path.with_name("other")

def fill():
    with contextlib.suppress(OSError), other.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))
"""


def on_disk(path, size, code):
    command = in_namespace(ON_A_SMALL_DISK, size, str(path.parent))
    if not shutil.which("unshare") or subprocess.run([*command, "true"], check=False).returncode:
        pytest.skip("no disk can be mounted here")
    output(*command, *python(ON_DISK + code, path), cwd=EXAMPLES.parent)
