"""`pykvctl hosts restore` with the real steps.sh and real data, on a host that is a directory."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import pykvd
from pykvctl.provisioning.disk import packaged
from pykvctl.provisioning.restoring import Backup, abort, restore
from pykvd.client import Compacted
from pykvd.store.archive.objects import Archive
from tests.harness.server import memory_directory
from tests.integration.pykvctl.runner import run_cli
from tests.unit.pykvctl.provisioning.model import Killed, Model

pytestmark = [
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
        super().__init__(root / "folder", "a")
        self.root, self.bin = root, root / "opt/pykvd/bin"
        self.data = root / "var/lib/pykvd/default.etcd"
        for directory in (self.bin, self.data, root / "etc/pykvd"):
            directory.mkdir(parents=True)
        for name, script in PROGRAMS.items():
            (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.bin / name).chmod(0o700)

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


def test_a_snapshot_becomes_a_new_cluster_that_reuses_no_revision(site):
    file = str(site.root / "saved.db")
    with pykvd.serve(data_dir=site.data) as server:
        server.client().put("k", "saved")
        assert run_cli([f"--endpoints={server.endpoint}", "snapshot", "save", file], {})[2] == 0
        server.client().put("k", "later")
    clusters = set()
    for _ in range(2):
        restore(site.rollout(), Backup(file, file, []), str)
        with pykvd.serve(data_dir=site.data, port=None) as server:
            client = server.client()
            assert client.get_text("k") == "saved"
            assert client.put("k", "later").revision > REVISION
            with pytest.raises(Compacted):
                client.get("k", revision=REVISION)
            clusters.add(client.maintenance.status().cluster_id)
    assert len(clusters) == len(list(site.data.glob("member.set-aside-*/wal"))) == 2
    assert "a: the snapshot has 1 keys at revision 2" in site.said


def test_so_does_a_moment_of_an_archive(site):
    shutil.copy(ARCHIVE / "key", site.root / "etc/pykvd/backup.key")
    restore(site.rollout(), Backup("3", "", [str(ARCHIVE / "encrypted"), "--revision=3"]), str)
    with pykvd.serve(data_dir=site.data, port=None) as server:
        client = server.client()
        assert client.get_text("color") == "green"
        with pytest.raises(Compacted):
            client.get("color", revision=7)  # the archive's last


def test_the_timeline_of_the_replaced_cluster_is_named_and_retired(site, capfd):
    place = site.root / "archive"
    shutil.copy(ARCHIVE / "key", key := site.root / "etc/pykvd/backup.key")
    config = pykvd.Config(backup_to=str(place), backup_key_file=str(key))
    with pykvd.serve(config, data_dir=site.data, port=None) as server:
        server.client().put("k", "old")
    restore(site.rollout(), Backup("", "", [str(place), "--latest"]), str)
    with pykvd.serve(config, data_dir=site.data, port=None) as server:
        server.client().put("k", "new")
    catalog = Archive.open(place).catalog()
    old, new = catalog.timelines
    assert catalog.succession.prunable(new) == [old, new]
    assert any(each.endswith(f"from timeline {old.id.short}") for each in site.said)
    assert "Read revision" in capfd.readouterr().err  # where the restore's warnings go too


@pytest.mark.parametrize("old", [["member/old"], []])
def test_a_restore_that_is_given_up_leaves_what_was_there(site, old):
    def kill():
        site.meanwhile.clear()
        raise Killed

    for name in old:
        (site.data / name).mkdir(parents=True)
    shutil.copy(ARCHIVE / "key", site.root / "etc/pykvd/backup.key")
    site.meanwhile["restart"] = kill
    with pytest.raises(Killed):
        restore(site.rollout(), Backup("", "", [str(ARCHIVE / "encrypted"), "--revision=3"]), str)
    abort(site.rollout(), str)
    assert list(site.data.glob("member/*")) == [site.data / name for name in old]
    assert len(list(site.data.glob("member.*-aborted/wal"))) == 1
