"""The compaction at a start keeps the changes that the archive still lacks."""

import time

import pytest

import pykvd
import pykvd.backup
from tests.harness import PYKVD, running, wait_until
from tests.integration.daemon.processes import daemon, kill

RETENTION = 20
COMPACTING = ("--auto-compaction-mode=revision", f"--auto-compaction-retention={RETENTION}")


def write_unarchived(client, archive):
    """Returns a revision beyond the retention that is not archived, and a time when it held."""
    wait_until(lambda: list(archive.glob("*/*-snapshot-*")), "the first snapshot")
    revision = client.put("key", "before the accident").revision
    # Times from before a crash are known to a second, so the next write is two seconds later.
    time.sleep(2.1)
    moment = time.time_ns() - 500_000_000
    for _ in range(2 * RETENTION):
        client.put("key", "later")
    return revision, moment


def write_and_crash(server, archive):
    with pykvd.Client(server.endpoint, timeout=30) as client:
        written = write_unarchived(client, archive)
    server.kill()
    return written


def compacted_revision(server):
    with pykvd.Client(server.endpoint, timeout=30) as client:
        return client.maintenance.hash_kv().compact_revision


def assert_restores(archive, revision, moment):
    assert pykvd.backup.read(archive, revision=revision)[1][0].value == b"before the accident"
    assert pykvd.backup.read(archive, at=moment)[1][0].value == b"before the accident"


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def server(archive):
    with running(PYKVD, [f"--backup-to={archive}", "--backup-lag=1h", *COMPACTING]) as started:
        yield started


def test_unarchived_writes_stay_restorable_when_a_crashed_server_compacts_at_startup(
    server, archive
):
    revision, moment = write_and_crash(server, archive)
    server.start()
    wait_until(lambda: compacted_revision(server) > revision, "the compaction")
    server.stop()
    assert_restores(archive, revision, moment)


def test_startup_compaction_is_postponed_until_the_backup_archive_is_reachable(server, archive):
    revision, moment = write_and_crash(server, archive)
    away = archive.rename(archive.with_name("away"))
    archive.symlink_to(archive)  # every access fails, as in an outage
    server.start()
    assert compacted_revision(server) < revision
    archive.unlink()
    away.rename(archive)
    wait_until(lambda: compacted_revision(server) > revision, "the compaction", 60)
    server.stop()
    assert_restores(archive, revision, moment)


def test_unarchived_writes_stay_restorable_when_a_killed_daemon_compacts_at_startup(
    tmp_path, archive
):
    path = tmp_path / "application"
    config = pykvd.Config(
        backup_to=str(archive),
        backup_lag=3600,
        auto_compaction_mode="revision",
        auto_compaction_retention=str(RETENTION),
    )
    with pykvd.open(path, config) as db:
        revision, moment = write_unarchived(db, archive)
        daemon(path).suspend()  # or it would archive everything when its last client leaves
    kill(path)
    with pykvd.open(path, config) as db:
        wait_until(lambda: db.maintenance.hash_kv().compact_revision > revision, "the compaction")
    db.wait_stopped()
    assert_restores(archive, revision, moment)
