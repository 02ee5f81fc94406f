"""Three processes that archive."""

import json
import urllib.request
from pathlib import Path

import pytest

import pykvd
import pykvd.backup
from pykvd.cluster.archiver.archive_tip import UNSHARED
from tests.harness import wait_until
from tests.integration.cluster.cluster import QUICK, clustered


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


@pytest.mark.long
def test_members_with_directories_of_their_own_are_noticed(tmp_path: Path) -> None:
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
