"""Members that began under another release, or that another release has restored (ADR 9)."""

import subprocess

import pytest

import pykvd
from pykvd import backup
from pykvd.client import errors
from pykvd.common.levels import LOWEST
from tests.harness import wait_until
from tests.harness.backups import Backups
from tests.harness.releases import BELOW_LEVEL, HIGHEST_LEVELS, LAST
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import clustered

#: The file `member/initial-data` in format 1, of a member that began without data.
EMPTY_IN_FORMAT_1 = (
    '{"format": 1, "revision": 1, "keys": 0, "leases": 0, "users": 0, "roles": 0, "quotas": 0, '
    '"checksum": 1271816501}'
)


@pytest.fixture(scope="module")
def backups():
    with memory_directory() as home:
        yield Backups(home, "http://127.0.0.1:1", hold_level=True)


def target_of(member):
    return backup.Target(
        name=member.name,
        initial_cluster=member.initial_cluster,
        initial_advertise_peer_urls=member.peer_url,
        data_dir=member.data,
    )


def restore(backups, start, member):
    target = target_of(member)
    if start == "later":  # older releases keep the revision of a snapshot
        backup.restore_snapshot(backups.home / start, target, bump_revision=0)
    else:
        backups.restore(start, target)


def restore_by(release, words, member):
    *python, start = release.command
    pykvctl = [*python, start.replace("pykvd.__main__", "pykvctl.__main__")]
    flags = [f"--name={member.name}", f"--data-dir={member.data}"]
    flags += [f"--initial-cluster={member.initial_cluster}"]
    flags += [f"--initial-advertise-peer-urls={member.peer_url}"]
    subprocess.run([*pykvctl, *words, *flags], check=True)


#: Each release with each snapshot that it can read; a lone member that holds level 5 writes those.
RESTORES = [
    (release, start)
    for release, level in HIGHEST_LEVELS.items()
    for start in ("later", "bumped")
    if level >= LOWEST
]


@pytest.mark.in_ci(f"{LAST}-later")
@pytest.mark.parametrize(("old", "start"), RESTORES, indirect=["old"])
def test_members_that_two_releases_restored_from_one_snapshot_form_a_cluster(backups, old, start):
    words = ["snapshot", "restore", backups.home / start, "--bump-revision=0"]
    if start == "bumped":
        words = ["snapshot", "restore", backups.home / "snapshot"]
        words += ["--bump-revision=1000", "--mark-compacted"]
    with clustered() as cluster:
        first, *others = cluster
        restore_by(old, words, first)
        for member in others:
            restore(backups, start, member)
        cluster.start()
        with pykvd.Client(first.endpoint, timeout=30) as client:
            assert len(client.range("key", prefix=True)) == 7


@pytest.mark.parametrize("old", [BELOW_LEVEL], indirect=True)
def test_a_restored_cluster_with_a_member_of_an_earlier_level_skips_only_the_bump(backups, old):
    with clustered(["n1", "n2"]) as cluster:
        cluster["n1"].kind = old
        for member in cluster:
            backup.restore_snapshot(backups.home / "later", target_of(member))
        cluster.start()
        with pykvd.Client(cluster["n2"].endpoint, timeout=30) as client:
            revision = client.put("key", "new").revision
        assert revision == cluster.wait_equal() < 2 * backup.BUMP_REVISION


@pytest.mark.parametrize(
    ("old", "start"), [("0.14.1", "later backup"), ("0.16.0", "etcd")], indirect=["old"]
)
def test_a_member_that_an_earlier_release_has_restored_differently_stays_out(backups, old, start):
    """Up to 0.14.1 an archive lost its history, and up to 0.16.0 etcd's data began at level 1."""
    words = ["snapshot", "restore", backups.home / start]
    if start == "later backup":
        words = ["backup", "restore", backups.archive, f"--revision={backups.revisions[start]}"]
    with clustered() as cluster:
        first, *others = cluster
        restore_by(old, words, first)
        for member in others:
            restore(backups, start, member)
        for member in cluster:
            member.spawn()
        wait_until(lambda: "began with different data" in first.log_text(), "the refusal")
        with pykvd.Client(first.endpoint, timeout=2) as client, pytest.raises(errors.Unavailable):
            client.get("key")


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
