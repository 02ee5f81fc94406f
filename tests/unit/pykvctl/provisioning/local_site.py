"""A host that is a directory, on which the real steps.sh runs."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from pykvctl.provisioning.disk import packaged
from tests.harness.server import memory_directory
from tests.unit.pykvctl.provisioning.model import Model

MARKS = [
    pytest.mark.slow,
    pytest.mark.skipif(
        sys.platform != "linux", reason="the hosts' scripts need Linux and GNU's tools"
    ),
]
ARCHIVE = Path(__file__).parents[3] / "data" / "archive_1"
#: That of a cluster that was restored before.
REVISION = 5_000_000_000
DATA_STEPS = {
    "prepare_snapshot",
    "prepare_archive",
    "is_prepared",
    "is_unused",
    "fingerprint",
    "revision",
    "set_aside",
    "use_prepared",
    "bring_back",
}
#: The host has no systemd and no user `pykvd`.
PROGRAMS = {
    "pykvctl": f'exec "{sys.executable}" -m pykvctl "$@"',
    "python": f'exec "{sys.executable}" "$@"',
    "systemctl": "",
    "chown": "",
    "install": 'shift 7; mkdir -p "$@"',
    "runuser": 'shift 3; exec "$@"',
}


class Site(Model):
    """One host, whose paths lie below `root`."""

    def __init__(self, root: Path) -> None:
        self.root, self.bin = root, root / "opt/pykvd/bin"
        self.data = root / "var/lib/pykvd/default.etcd"
        for directory in (self.bin, self.data, root / "etc/pykvd"):
            directory.mkdir(parents=True)
        for name, script in PROGRAMS.items():
            (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.bin / name).chmod(0o700)
        super().__init__(root / "folder", "a")

    def health(self):
        return super().health()._replace(revision=REVISION)

    def run(self, name, files, step, *words):
        modelled = super().run(name, files, step, *words)
        if step not in DATA_STEPS:
            return modelled
        work = Path(tempfile.mkdtemp(dir=self.root))
        scripts = {"steps.sh": packaged("steps.sh"), "env": files["env"], "install.sh": b""}
        for file, text in scripts.items():
            moved = re.sub(r"(?<![\w/])(?=/(etc|opt|run|var)/)", str(self.root), text.decode())
            (work / file).write_text(moved)
        if "snapshot" in files:
            shutil.copy(files["snapshot"], work / "snapshot")
        environment = os.environ | {"PATH": f"{self.bin}:{os.environ['PATH']}"}
        command = ["sh", "steps.sh", step, *words]
        output = subprocess.check_output(command, cwd=work, env=environment, text=True)
        return output.partition("\n")[2].strip()


@pytest.fixture
def site():
    with memory_directory() as path:
        yield Site(path)
