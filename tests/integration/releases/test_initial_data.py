"""Members that began under another release, or that another release has restored (ADR 9)."""

import json
import subprocess

import pytest

import pykvd
from pykvd import backup
from pykvd.common.levels import HIGHEST
from tests.harness import PYKVD, wait_until
from tests.harness.backups import Backups
from tests.harness.releases import HIGHEST_LEVELS, LAST, released
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import clustered
from tests.integration.doctor.visits import Doctor, texts

pytestmark = pytest.mark.interop

#: The file `member/initial-data` in format 1, of a member that began without data.
EMPTY_IN_FORMAT_1 = (
    '{"format": 1, "revision": 1, "keys": 0, "leases": 0, "users": 0, "roles": 0, "quotas": 0, '
    '"checksum": 1271816501}'
)


@pytest.fixture(scope="module")
def backups():
    with memory_directory() as home:
        yield Backups(home, "http://127.0.0.1:1")


def restore(backups, start, member):
    target = backup.Target(
        name=member.name,
        initial_cluster=member.initial_cluster,
        initial_advertise_peer_urls=member.peer_url,
        data_dir=member.data,
    )
    backups.restore(start, target)


def restore_by(release, words, member):
    *python, start = release.command
    pykvctl = [*python, start.replace("pykvd.__main__", "pykvctl.__main__")]
    flags = [f"--name={member.name}", f"--data-dir={member.data}"]
    flags += [f"--initial-cluster={member.initial_cluster}"]
    flags += [f"--initial-advertise-peer-urls={member.peer_url}"]
    subprocess.run([*pykvctl, *words, *flags], check=True)


#: Each release with each backup that it can read.
RESTORES = [
    (release, start)
    for release, level in HIGHEST_LEVELS.items()
    for start in ("etcd", "later", "bumped", "later backup")
    if level == HIGHEST or (start == "etcd" and release != "0.1.0")
]


@pytest.mark.in_ci(f"{LAST}-etcd")
@pytest.mark.parametrize(("old", "start"), RESTORES, indirect=["old"])
def test_members_that_two_releases_restored_from_one_backup_form_a_cluster(backups, old, start):
    words = ["snapshot", "restore", backups.home / start]
    if start == "bumped":
        words = ["snapshot", "restore", backups.home / "snapshot"]
        words += ["--bump-revision=1000", "--mark-compacted"]
    elif start == "later backup":
        words = ["backup", "restore", backups.archive, f"--revision={backups.revisions[start]}"]
    with clustered() as cluster:
        first, *others = cluster
        restore_by(old, words, first)
        for member in others:
            restore(backups, start, member)
        cluster.start()
        with pykvd.Client(first.endpoint, timeout=30) as client:
            assert len(client.range("key", prefix=True)) == 7


@pytest.mark.parametrize("start", ["other leases", "other users"])
def test_a_member_of_0_12_0_finds_its_own_checksum_at_members_restored_from_the_same_snapshot(
    backups, start, tmp_path
):
    """Each member also starts under the other release, with the file that its first one wrote."""
    old = released("0.12.0", tmp_path)
    with clustered() as cluster:
        first, second, late = cluster
        restore_by(old, ["snapshot", "restore", backups.home / start], first)
        restore(backups, start, second)
        restore(backups, start, late)
        first.kind = old
        for member in (first, second):
            member.spawn()
        for member in (first, second):
            member.wait_ready()
        files = [(each.data / "member" / "initial-data").read_text() for each in (first, second)]
        assert json.loads(files[0]).items() < json.loads(files[1]).items()
        first.stop()
        second.stop()
        first.kind, second.kind = second.kind, first.kind
        cluster.start()
        cluster.wait_equal()


def test_empty_members_keep_the_old_initial_data_checksum_so_a_late_member_can_join():
    """A changed checksum would keep the late member of an older cluster out for ever."""
    with clustered() as cluster:
        *early, late = cluster
        for member in early:
            member.spawn()
        for member in early:
            member.wait_ready()
            assert (member.data / "member" / "initial-data").read_text() == EMPTY_IN_FORMAT_1
        late.start()


@pytest.mark.long
def test_doctor_reports_a_diverged_old_release_member_as_unchecked_and_corrupt_once_upgraded(
    backups, tmp_path
):
    with clustered() as cluster:
        *pair, odd = cluster
        for member in cluster:
            restore(backups, "later etcd" if member is odd else "etcd", member)
        for member in pair:
            member.flags += ("--leader-priority=2",)
        odd.kind = released("0.11.1", tmp_path)
        cluster.start()
        doctor = Doctor(*cluster)
        note = "n3 has not been compared with the leader"
        wait_until(lambda: note in texts(doctor.examine()), note, 60, pause=1.0)

        # It has entries by now, so only the consistency checks can find the difference.
        odd.stop()
        odd.kind = PYKVD
        odd.spawn()
        assert "blames none" in doctor.finds("alarms", "CORRUPT")["advice"]
