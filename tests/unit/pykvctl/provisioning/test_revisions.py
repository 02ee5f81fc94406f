"""`pykvctl hosts restore` begins above the revisions of the hosts, also if no member answers."""

import shutil
import time

import pytest

import pykvd
import pykvd.backup
from pykvctl.provisioning.restoring import Backup, restore
from pykvd.common.clock_revisions import clock_revision
from tests.integration.pykvctl.runner import run_cli
from tests.unit.pykvctl.provisioning.local_site import ARCHIVE, MARKS, REVISION, site  # noqa: F401
from tests.unit.pykvctl.provisioning.model import Model

pytestmark = MARKS


@pytest.mark.parametrize("source", ["snapshot", pytest.param("archive", marks=pytest.mark.long)])
def test_a_second_restore_of_a_stopped_cluster_reuses_no_old_revision(site, source):  # noqa: F811
    file = site.root / "saved.db"
    with pykvd.serve() as server:
        file.write_bytes(b"".join(server.client().maintenance.snapshot()))
    words = [str(file), f"--data-dir={site.data}", f"--bump-revision={REVISION}"]
    assert run_cli(["snapshot", "restore", *words, "--mark-compacted"], {})[2] == 0
    shutil.copy(ARCHIVE / "key", site.root / "etc/pykvd/backup.key")
    site.hosts["a"].service, site.health = "dead", lambda: Model.health(site)
    archive = Backup("3", "", [str(ARCHIVE / "encrypted"), "--revision=3"])
    restore(site.rollout(), archive if source == "archive" else Backup("", str(file), []), str)
    with pykvd.serve(data_dir=site.data, port=None) as server:
        assert server.client().put("k", "v").revision > REVISION + 1000


def test_restores_of_a_cluster_with_a_high_revision_do_not_add_that_revision_again(site):  # noqa: F811
    file, high = site.root / "saved.db", 10**15
    with pykvd.serve() as server:
        file.write_bytes(b"".join(server.client().maintenance.snapshot()))
    pykvd.backup.restore_snapshot(file, pykvd.backup.Target(data_dir=site.data), bump_revision=high)
    with pykvd.serve(data_dir=site.data, port=None) as server:
        file.write_bytes(b"".join(server.client().maintenance.snapshot()))
    site.hosts["a"].service, site.health = "dead", lambda: Model.health(site)
    restore(site.rollout(), Backup("", str(file), []), str)
    with pykvd.serve(data_dir=site.data, port=None) as server:
        assert high + 10**9 < server.client().put("k", "v").revision < high + 2 * 10**9


def test_a_cluster_that_was_recovered_an_hour_ago_stays_behind_the_clock(site):  # noqa: F811
    """Otherwise a later restore of the same snapshot file would begin below the cluster."""
    file, old = site.root / "saved.db", clock_revision(time.time_ns() - 3600 * 10**9)
    with pykvd.serve() as server:
        file.write_bytes(b"".join(server.client().maintenance.snapshot()))
    site.health = lambda: Model.health(site)._replace(revision=old)
    restore(site.rollout(), Backup("", str(file), []), str)
    with pykvd.serve(data_dir=site.data, port=None) as server:
        assert old + 10**6 < server.client().put("k", "v").revision < clock_revision(time.time_ns())
