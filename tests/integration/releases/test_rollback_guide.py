"""Runs the rollback of docs/upgrading.md after a raised level; a directory plays the host."""

import shlex
import subprocess
from contextlib import contextmanager

import pytest

import pykvd
from pykvctl.errors import CommandError
from pykvctl.provisioning.release import Release
from pykvctl.provisioning.restoring import Backup, restore
from tests.harness import PYKVD, running
from tests.harness.releases import BELOW_LEVEL, HIGHEST_LEVELS
from tests.integration.docs.samples import sample
from tests.unit.pykvctl.provisioning.local_site import MARKS, Site

pytestmark = MARKS


class Host(Site):
    """Each start of the member runs the installed release on the data, with the level's hold."""

    def __init__(self, root, old):
        self.kinds = {"first": PYKVD, BELOW_LEVEL: old}
        self.feature_level = 0
        super().__init__(root)

    @contextmanager
    def serving(self, *flags):
        kind = self.kinds[self.hosts["a"].release]
        with (
            running(kind, [f"--data-dir={self.data}", *flags]) as server,
            pykvd.Client(server.endpoint, timeout=60) as client,
        ):
            yield client
            self.feature_level = max(each.get("feature-level", 0) for each in server.log())

    def run(self, name, files, step, *words):
        output = super().run(name, files, step, *words)
        if step == "restart" and self.feature_level:
            holds = self.hosts[name].running_with.get("ETCD_HOLD_LEVEL", "false")
            with self.serving(f"--hold-level={holds}"):
                pass
        return f"{HIGHEST_LEVELS[BELOW_LEVEL]} {BELOW_LEVEL}" if step == "build" else output

    def level(self, _):
        return self.feature_level

    def follow(self, line):
        match shlex.split(line):
            case ["pykvctl", "hosts", "restore", "--snapshot", file]:
                restore(self.rollout(), Backup(file, str(self.root / file), []), str)
            case ["pykvctl", "hosts", "install", "./pykvd-VERSION"]:
                self.rollout().install(self.folder.hosts, Release(BELOW_LEVEL, "", {}, False))
            case _:
                command = line.replace("pykvd-cluster/", "folder/")
                subprocess.run(["sh", "-c", command], cwd=self.root, check=True)


@pytest.mark.parametrize("old", [BELOW_LEVEL], indirect=True)
def test_the_guide_takes_a_cluster_whose_level_was_raised_back_to_an_earlier_release(old, tmp_path):
    host = Host(tmp_path, old)
    host.hosts["a"].release = BELOW_LEVEL
    with host.serving() as client:
        client.put("k", "before the upgrade")
        client.maintenance.save_snapshot(tmp_path / "before-upgrade.db")
    host.hosts["a"].release = "first"
    with host.serving() as client:
        lost = client.put("k", "after the upgrade").revision
    lines = sample("upgrading.md", "hosts restore").splitlines()
    with pytest.raises(CommandError, match="knows only"):
        host.follow(lines[-1])

    for line in lines:
        host.follow(line)
    assert host.hosts["a"].release == BELOW_LEVEL
    with host.serving() as client:
        assert client.get_text("k") == "before the upgrade"
        assert client.put("k", "new").revision > lost
