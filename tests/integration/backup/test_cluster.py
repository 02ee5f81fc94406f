"""Three processes that archive."""

import json
import re
import shutil
import urllib.request
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from pykvd.cluster.archiver.archive_tip import UNSHARED
from pykvd.store.archive.objects import Archive
from tests.harness import wait_until
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.requests import remove, when_connected


def test_a_graceful_stop_of_all_members_archives_the_last_writes(tmp_path: Path) -> None:
    with clustered(flags=(*QUICK, f"--backup-to={tmp_path}", "--backup-lag=1h")) as cluster:
        cluster.start()
        wait_until(lambda: list(tmp_path.glob("2-*/0*")), "a snapshot")
        with pykvd.Client(cluster.leader().endpoint) as client:
            revision = client.put("key", "last").revision
        for member in cluster:
            member.terminate()
        assert [member.wait_exit() for member in cluster] == [0, 0, 0]
    assert pykvd.backup.read(str(tmp_path))[0].revision == revision


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_remaining_members_archive_the_last_writes_after_a_member_is_removed(
    tmp_path: Path, role: str
) -> None:
    with clustered(flags=(*QUICK, f"--backup-to={tmp_path}", "--backup-lag=1h")) as cluster:
        cluster.start()
        wait_until(lambda: list(tmp_path.glob("2-*/0*")), "a snapshot")
        revision = write(cluster, 1)
        cluster.wait_equal()
        removed = cluster.leader() if role == "leader" else cluster.followers()[0]
        assert when_connected(lambda: remove(cluster.leader(), removed.id)) is None
        removed.wait_exit()
        assert "could not archive" not in removed.log_text()
        stop_all(cluster)
    assert pykvd.backup.read(str(tmp_path))[0].revision == revision


def stop_all(cluster) -> None:
    for member in cluster.running:
        member.terminate()
    for member in cluster:
        member.wait_exit()


def write(cluster, count: int, *, compacts: bool = False) -> int:
    with pykvd.Client(cluster.leader().endpoint, timeout=60) as client:
        revision = [client.put("key", str(count)) for _ in range(count)][-1].revision
        if compacts:
            client.compact(revision, physical=True)
        return revision


def wait_archived(place: Path, revision: int) -> None:
    def ends() -> list[int]:
        # A new cluster may write format 1 until its level rises.
        histories = Archive.open(str(place)).catalog().timelines
        return [each.newest.last for each in histories if each.id.identity]

    wait_until(lambda: place.exists() and revision in ends(), "the archive", 60)


@pytest.mark.parametrize("is_rolled_back", [True, False])
def test_backup_verify_reports_disk_rollback_during_archive_outage_only_if_it_happened(
    tmp_path, is_rolled_back
):
    """Neither its keys nor its log reach back to the archive's end, and the last writer is down."""
    place = tmp_path / "archive"
    flags = (f"--backup-to={place}", "--backup-lag=100ms")
    with clustered(
        flags=(*QUICK, *flags, "--snapshot-count=10", "--snapshot-catchup-entries=5")
    ) as cluster:
        cluster.start()
        wait_archived(place, write(cluster, 1))
        stop_all(cluster)
        for member in cluster:
            shutil.copytree(member.data, tmp_path / member.name)
        cluster.start()
        wait_archived(place, write(cluster, 2))
        writer = cluster.leader()
        stop_all(cluster)
        for member in cluster if is_rolled_back else ():
            shutil.rmtree(member.data)
            shutil.move(tmp_path / member.name, member.data)
        place.rename(tmp_path / "away")
        place.symlink_to("back")
        cluster.start()
        write(cluster, 50, compacts=True)
        writer.kill()
        revision = write(cluster, 3, compacts=True)
        (tmp_path / "away").rename(tmp_path / "back")
        wait_archived(place, revision)
    problems = pykvd.backup.verify(place).problems
    assert ["started on an older copy" in each for each in problems] == [True] * is_rolled_back


@pytest.mark.parametrize("is_behind", [True, False])
def test_backup_verify_reports_lost_writes_only_if_force_new_cluster_used_a_lagging_member(
    tmp_path, is_behind
):
    with clustered(flags=(*QUICK, f"--backup-to={tmp_path}", "--backup-lag=100ms")) as cluster:
        cluster.start()
        wait_archived(tmp_path, last := write(cluster, 1))
        cluster.wait_equal()
        survivor = cluster.followers()[0]
        survivor.terminate()
        survivor.wait_exit()
        if is_behind:
            wait_archived(tmp_path, last := write(cluster, 2))
        stop_all(cluster)
        survivor.flags += ("--force-new-cluster",)
        survivor.spawn()
        survivor.wait_ready()
        wait_archived(tmp_path, newest := write(cluster, 5))
    problems = pykvd.backup.verify(tmp_path).problems
    assert ["lacks the data" in each for each in problems] == [True] * is_behind
    assert pykvd.backup.read(tmp_path)[0].revision == newest
    for lost, own in re.findall(r"--timeline (\w+) --successor (\w+)", str(problems)):
        assert pykvd.backup.read(tmp_path, timeline=lost)[0].revision == last
        pykvd.backup.retire(tmp_path, lost, successor=own)
    assert not pykvd.backup.verify(tmp_path).problems


@pytest.mark.long
def test_members_that_archive_to_different_directories_report_it_in_health(tmp_path: Path) -> None:
    with clustered() as cluster:
        for member in cluster:
            member.flags += (f"--backup-to={tmp_path / member.name}", "--backup-lag=100ms")
        cluster.start()
        with pykvd.Client(cluster.leader().endpoint) as client:
            client.put("key", "value")
        follower = cluster.followers()[0]
        wait_until(lambda: UNSHARED in follower.log_text(), "the warning")
        with urllib.request.urlopen(f"{follower.url}/health?verbose", timeout=60) as answer:
            assert json.load(answer)["backups"] == {"archives": False, "error": UNSHARED}
