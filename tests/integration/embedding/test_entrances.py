"""The rules of a member's life hold at every entrance. A new rule gets a test here."""

import re
import shutil
import warnings

import pytest

import pykvd
import pykvd.backup
from pykvd.client import EtcdError
from pykvd.client.errors import NoSpace
from tests.harness import free_port, wait_until
from tests.integration.daemon import processes
from tests.integration.daemon.conftest import path  # noqa: F401
from tests.integration.daemon.processes import BIN, output
from tests.integration.embedding.entrances import ENTRANCES, serve

# ruff: noqa: F811


def at_every_entrance(long=()):
    cases = [
        pytest.param(run, id=name, marks=pytest.mark.long if name in long else ())
        for name, run in ENTRANCES.items()
    ]
    return pytest.mark.parametrize("run", cases)


def refusal(run, *arguments):
    with pytest.raises(Exception) as caught, run(*arguments):  # noqa: PT011 - each has its own
        pass
    return str(caught.value)


@at_every_entrance(long={"command", "Server", "open"})
def test_a_removed_member_rejoins_only_after_the_file_recording_its_removal_is_deleted(run, path):
    urls = {name: f"http://127.0.0.1:{free_port()}" for name in "ab"}
    first, second = (
        {
            "name": name,
            "listen_peer_urls": url,
            "initial_advertise_peer_urls": url,
            "join": urls["a"],
            "stabilization_time": "50ms",
            "strict_reconfig_check": False,
        }
        for name, url in urls.items()
    )
    with serve(path.with_name("a"), first | {"bootstrap_expect": 1}) as (admin, _):

        def members():
            return {each.name: each.id for each in admin.cluster.members()}

        with run(path, second) as (_, has_ended):
            admin.cluster.remove(members()["b"])
            wait_until(has_ended, "the member's end")
        assert (path / "member" / "left").exists()
        wait_until(lambda: f"{path}/member/left" in refusal(run, path, second, 1), "the reason")
        assert list(members()) == ["a"]
        (path / "member" / "left").unlink()
        with run(path, second):
            assert "b" in members()


@at_every_entrance()
def test_a_corrupt_database_prevents_startup_until_a_snapshot_is_restored(run, path):
    backup = path.with_name("backup.db")
    with run(path, {}) as (db, _):
        db.put("k", "a value to find", ttl=3600)
        backup.write_bytes(b"".join(db.maintenance.snapshot()))
        db.put("later", "")
    (file,) = path.glob("member/db/*/data.mdb")
    file.write_bytes(damaged := file.read_bytes().replace(b"to find", b"to lose"))
    reason = refusal(run, path, {})
    assert str(file) in reason
    assert "restore" in reason
    assert file.read_bytes() == damaged
    shutil.move(path / "member", path.with_name("damaged"))
    output(BIN / "pykvctl", "snapshot", "restore", backup, f"--data-dir={path}")
    with run(path, {}) as (db, _):
        assert (db.get_text("k"), db.get("later")) == ("a value to find", None)


@at_every_entrance()
def test_the_clients_request_size_limit_follows_the_servers_setting(run, path):
    with run(path, {"max_request_bytes": 4 << 20}) as (db, _):
        db.put("k", bytes(3 << 20))
        with pytest.raises((ValueError, EtcdError), match=r"above the limit|too large"):
            db.put("k", bytes(4 << 20))


@at_every_entrance()
def test_a_store_over_its_quota_serves_reads_and_accepts_writes_again_once_space_is_freed(
    run, path
):
    with run(path, {"quota_backend_bytes": 1 << 20}) as (db, _):
        with pytest.raises(NoSpace):
            [db.put(f"k/{number}", bytes(50_000)) for number in range(5000)]
        wait_until(db.maintenance.alarms, "the alarm")
        assert db.get("k/0")
        db.delete("k/", prefix=True)
        if not isinstance(db, pykvd.Database):  # only that has no operator
            db.compact(db.maintenance.status().revision, physical=True)
            db.maintenance.defragment()
        wait_until(lambda: not db.maintenance.alarms(), "the alarm's end", 20, pause=0.05)
        db.put("k", "v")


@at_every_entrance()
def test_history_nearing_the_quota_logs_a_warning_whose_compaction_advice_frees_space(
    run, path, caplog
):
    def advice():
        files = (path.with_name("log"), path / "daemon" / "server.log")
        log = caplog.text + "".join(each.read_text() for each in files if each.exists())
        return re.findall(r"auto-compaction-retention.*`pykvctl compaction (\d+)`", log)

    with run(path, {"quota_backend_bytes": 8 << 20, "auto_compaction_retention": "0"}) as (db, _):
        for _ in range(55):
            db.put("k", bytes(100_000))
        wait_until(advice, "the warning")
        db.compact(int(advice()[-1]), physical=True)
        wait_until(lambda: db.maintenance.status().db_size_in_use < 2 << 20, "room")


@at_every_entrance(long=("serve", "Server"))
def test_a_server_that_has_lost_its_data_does_not_start_beside_its_backups(run, path):
    options = {"backup_to": str(path.with_name("archive"))}
    with run(path, options) as (db, _):
        db.put("key", "value")
    shutil.rmtree(path)
    assert "has no data, but --backup-to has backups" in refusal(run, path, options)


@pytest.mark.parametrize("name", ["serve", "Server", "open"])
def test_closing_a_server_says_if_its_last_writes_could_not_be_backed_up(name, path):
    (place := path.with_name("archive")).touch()
    run, options = ENTRANCES[name], {"backup_to": str(place)}
    with run(path, {}) as (db, _):  # a server without data would not start beside that archive
        db.put("k", "earlier")
    said = "may lack the last changes of .*app.pykvd: list .*not a directory"
    if name == "open":
        with pytest.raises(pykvd.backup.ArchiveError, match=said), run(path, options) as (db, _):
            db.put("k", "v")
    else:
        with pytest.warns(RuntimeWarning, match=said) as caught, run(path, options) as (db, _):
            db.put("k", "v")
        assert len(caught) == 1
        assert name == "Server" or caught[0].filename.endswith("entrances.py")
    place.unlink()
    with warnings.catch_warnings(record=True) as caught, run(path, options):
        warnings.simplefilter("always", RuntimeWarning)
    assert not caught
    assert [each.value for each in pykvd.backup.read(place)[1]] == [b"v"]


async def test_waiting_for_a_killed_daemon_to_stop_raises_that_its_backup_may_be_incomplete(path):
    async with pykvd.open_async(path, pykvd.Config(backup_to=f"{path}-archive")) as db:
        (process := processes.daemon(path)).kill()
    wait_until(lambda: processes.has_ended(process), "its end")
    with pytest.raises(pykvd.backup.ArchiveError, match=r"may lack the last changes.* was killed"):
        await db.wait_stopped()
