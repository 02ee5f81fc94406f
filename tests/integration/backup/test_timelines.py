"""What real servers and commands do and say when stores are lost, replaced or missing."""

import json
import re
import shlex
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from unittest.mock import AsyncMock, patch
from urllib.request import urlopen

import pytest

import pykvd
import pykvd.backup
from pykvd.backup import ArchiveError, StoreError, Target
from pykvd.cluster.archiver.archiver import Archiver
from pykvd.store.archive.objects import Archive
from tests.harness import wait_until
from tests.integration.backup.site import Site
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


@pytest.fixture
def site(tmp_path):
    """The stopped server `one` has archived a key."""
    site = Site(tmp_path)
    with site.serving("one") as client:
        client.put("key", "good")
    return site


def ctl(*words):
    out, err, status = run_cli([*map(str, words)], {})
    return status, (out + err).decode()


def timelines(site):
    return [*dict.fromkeys(each.timeline.short for each in pykvd.backup.list(site.place))]


def replace(site, **options):
    target = Target(data_dir=site.home / "one", replaces=True)
    pykvd.backup.restore(site.place, target, **options)
    (site.home / "one" / "served").unlink(missing_ok=True)


def is_behind(site):
    with urlopen(f"http://{site.endpoint}/metrics") as page:
        return b"pykvd_backup_store_behind 1" in page.read()


@pytest.mark.parametrize("choice", ["restore", "retire"])
def test_wiped_member_is_reported_as_lacking_archived_data_until_backup_restore_or_retire(
    site, choice, caplog
):
    replace(site)
    with site.serving("one") as client:
        client.put("key", "better")
    first, lost = timelines(site)
    # Only the first timeline has the cluster ID of an empty start.
    shutil.rmtree(*site.home.glob(f"archive/*-{first}"))
    shutil.rmtree(site.home / "one")
    with site.serving("one"):
        wait_until(lambda: is_behind(site), "the metric")
        assert f"lacks the data of timeline {lost}" in caplog.text
        status, said = ctl("backup", "verify", site.place)
        (command,) = re.findall(f"`pykvctl (backup {choice} [^`]*)`", said)
        assert (status, "started empty" in said) == (1, True)
        assert re.search(f"warning\tbackups.*{re.escape(command)}", doctor(site))
        into = ("--latest", "--into", site.endpoint, "--prefix=key")
        status, said = ctl("backup", "restore", site.place, *into)
        assert (status, f"--timeline {lost}" in said) == (1, True)
        if choice == "retire":
            assert ctl(*shlex.split(command))[0] == 0
            wait_until(lambda: not is_behind(site), "the end of the report")
    if choice == "restore":
        assert ctl(*shlex.split(command.replace("DIR", str(site.home / "one"))))[0] == 0
        with site.serving("one") as client:
            client.put("key", client.get("key").value)
    assert ctl("backup", "verify", site.place)[0] == 0
    values = [each.value for each in pykvd.backup.read(site.place)[1]]
    assert values == [b"better"] * (choice == "restore")


def test_after_two_disk_wipes_restoring_the_first_timeline_reports_the_second_as_missing(site):
    for _ in range(2):
        shutil.rmtree(site.home / "one")
        with site.serving("one") as client:
            client.put("key", "after a loss")
    good, second, _ = timelines(site)
    replace(site, timeline=good)
    with site.serving("one"):
        wait_until(lambda: is_behind(site), "the metric", 10)
    said = ctl("backup", "verify", site.place)[1]
    assert f"restored from a backup, and lacks the data of timeline {second}" in said
    (command,) = re.findall("`pykvctl (backup retire [^`]*)`", said)
    assert ctl(*shlex.split(command))[0] == ctl("backup", "verify", site.place)[0] == 0
    assert [each.value for each in pykvd.backup.read(site.place)[1]] == [b"good"]


def test_a_refused_restore_to_a_time_names_the_backup_timeline_that_covers_that_time(site):
    times = {}

    def serve(value):
        with site.serving("one") as client:
            site.archived(client.put("key", value).revision)
            times[value] = datetime.now(UTC).isoformat()
            site.archived(client.put("key", "later").revision)

    serve(b"first")
    shutil.rmtree(site.home / "one")
    serve(b"after the empty start")
    replace(site, timeline=timelines(site)[0])
    serve(b"after the restore")
    for number, (value, at) in enumerate(times.items()):
        name = f"restored-{number}"
        words = ["backup", "restore", site.place, f"--at={at}", f"--data-dir={site.home / name}"]
        status, said = ctl(*words)
        if status:
            (offered,) = re.findall(r"(\w{8}) \(cluster", said)
            assert ctl(*words, "--timeline", offered)[0] == 0
        with site.serving(name, backup_to="") as client:
            assert client.get("key").value == value


def test_successful_verify_uses_the_word_intact_on_a_terminal_and_whole_in_a_pipe(site):
    words = ["backup", "verify", site.place]
    assert b"are intact, and revision 2 " in on_pty(words, {})
    assert "are intact, and revision 2 " in ctl(*words)[1]


def doctor(site):
    return ctl("doctor", "--endpoints", site.endpoint)[1]


def test_backup_verify_passes_after_a_copied_data_dir_used_the_archive_without_new_writes(site):
    shutil.copytree(site.home / "one", site.home / "copy")
    for name in "copy", "copy", "one":
        with site.serving(name):
            pass
    assert (len(timelines(site)), pykvd.backup.verify(site.place).problems) == (2, ())


def test_verify_advises_against_a_restore_if_a_clone_wrote_to_the_originals_archive(site):
    shutil.copytree(site.home / "one", site.home / "clone")
    with site.serving("clone") as client:
        client.put("key", "clone")
    with site.serving("one"):
        pass
    (problem,) = pykvd.backup.verify(site.place).problems
    assert "a clone or a rehearsal, restore nothing" in problem.partition("backup restore")[0]
    (command,) = re.findall("accept the loss, run `pykvctl ([^`]*)`", problem)
    assert ctl(*shlex.split(command))[0] == ctl("backup", "verify", site.place)[0] == 0
    assert [each.value for each in pykvd.backup.read(site.place)[1]] == [b"good"]


@pytest.mark.parametrize("lost", ["key", "role", "quota"])
def test_a_disk_rollback_is_detected_even_if_the_store_has_passed_the_archived_revision(site, lost):
    change = {"key": "put key lost", "role": "role add lost", "quota": "quota set a/ --keys 9"}
    roll_back(site, change[lost])
    place = site.home / "archive"
    place.rename(site.home / "away")
    place.symlink_to("nowhere")
    with site.serving("image") as client:
        revision = [client.put("key", "other") for _ in range(9)][-1].revision
        if lost == "key":
            client.compact(revision, physical=True)  # the keys then prove nothing
        (site.home / "away").rename(site.home / "nowhere")
        wait_until(lambda: is_behind(site), "the metric", 30)


def roll_back(site, change):
    """Make a change that the directory `image` lacks."""
    shutil.copytree(site.home / "one", site.home / "image")
    with site.serving("one"):
        assert ctl(*change.split(), "--endpoints", site.endpoint)[0] == 0


@pytest.mark.parametrize("change", ["role add lost", "quota set a/ --keys 9"])
def test_diverged_copies_of_a_store_with_equal_keys_and_terms_archive_to_separate_timelines(
    site, change
):
    roll_back(site, change)
    for _ in range(2):
        with site.serving("image"):
            wait_until(lambda: is_behind(site), "the metric", 20)
    _, new = timelines(site)
    with site.serving("one") as client:
        client.put("key", "original")
    assert [each.value for each in pykvd.backup.read(site.place, timeline=new)[1]] == [b"good"]


@pytest.mark.parametrize("logs", [True, False])
@pytest.mark.parametrize("change", ["put key lost", "role add lost", "quota set a/ --keys 9"])
def test_disk_rollback_is_detected_even_if_the_old_copy_first_ran_with_backups_off(
    site, change, logs
):
    shutil.copytree(site.home / "one", site.home / "image")
    with site.serving("one", backup_log=logs, backup_every=600 if logs else 0.2):
        assert ctl(*change.split(), "--endpoints", site.endpoint)[0] == 0
        count = len(site.objects("snapshot"))
        wait_until(lambda: logs or len(site.objects("snapshot")) > count + 1, "a snapshot")
    with site.serving("image", backup_to="") as client:
        client.auth.add_role("other")
        revision = [client.put("key", "other") for _ in range(9)][-1].revision
        if "put" in change:
            client.compact(revision, physical=True)
    with site.serving("image"):
        wait_until(lambda: is_behind(site), "the metric", 20)


def test_a_disk_rollback_to_a_state_older_than_the_first_backup_is_detected(tmp_path):
    site = Site(tmp_path)
    with site.serving("one", backup_to=""):
        pass
    roll_back(site, "put key lost")
    with site.serving("image", backup_to="") as client:
        client.compact([client.put("key", "other") for _ in range(9)][-1].revision, physical=True)
    with site.serving("image"):
        wait_until(lambda: is_behind(site), "the metric", 20)


def test_a_member_warns_if_the_archive_lacks_its_earlier_backups(site, caplog):
    assert not any("earlier backups" in str(each.msg) for each in caplog.get_records("setup"))
    (site.home / "archive").rename(site.home / "not mounted")
    with site.serving("one"):
        wait_until(lambda: "lacks this store's earlier backups" in caplog.text, "the warning", 20)


@pytest.mark.parametrize("mark", [None, b"", b"\xff", b"[]", b'{"format": 2}', b'{"format": 1}'])
def test_writes_made_with_backups_off_continue_the_same_timeline_once_backups_are_back_on(
    site, mark
):
    with site.serving("one", backup_to="") as client:
        client.auth.add_role("new")
        client.compact([client.put("key", "new") for _ in range(9)][-1].revision, physical=True)
    if mark is not None:
        (site.home / "one/member/archive-mark").write_bytes(mark)
    with site.serving("one") as client:
        site.archived(client.put("key", "newer").revision)
    assert (len(timelines(site)), pykvd.backup.verify(site.place).problems) == (1, ())


def test_a_disk_rollback_that_loses_no_write_continues_the_same_backup_timeline(site):
    with site.serving("one"):
        assert ctl("role", "add", "kept", "--endpoints", site.endpoint)[0] == 0
    shutil.copytree(site.home / "one", site.home / "image")
    with site.serving("one"):
        pass
    with site.serving("image", backup_to="") as client:  # its log must reach the archive's end
        for _ in range(3):
            client.put("key", "other")
    with site.serving("image"):
        pass
    assert (len(timelines(site)), pykvd.backup.verify(site.place).problems) == (1, ())


def test_switching_to_a_new_backup_timeline_during_shutdown_logs_no_archive_failure(site, caplog):
    shutil.copytree(site.home / "one", site.home / "clone")
    caplog.clear()
    caplog.set_level("INFO")
    with site.serving("one", backup_lag=600.0) as client:
        wait_until(lambda: "archiving this cluster" in caplog.text, "its timeline")
        with site.serving("clone") as other:
            for _ in range(3):
                other.put("key", "clone")
        client.put("key", "original")
    assert (len(timelines(site)), "could not archive" in caplog.text) == (2, False)


def test_member_missing_backed_up_data_reports_it_in_metrics_right_after_a_restart(
    site, monkeypatch
):
    with site.serving("empty"):
        pass
    monkeypatch.setattr(Archiver, "_check", AsyncMock())
    with site.serving("empty"):
        wait_until(lambda: is_behind(site), "the metric", 10)


def test_backup_verify_still_reports_a_wiped_server_after_a_trial_restore_elsewhere(site):
    (lost,) = timelines(site)
    with site.serving("empty"):
        pass
    site.restore("rehearsal", timeline=lost)
    with site.serving("rehearsal"):
        pass
    with pytest.raises(ArchiveError, match=f"{lost} \\("):
        pykvd.backup.read(site.place)
    (problem,) = pykvd.backup.verify(site.place).problems
    (command,) = re.findall("gone, run `pykvctl ([^`]*)`", problem)
    assert ctl(*shlex.split(command))[0] == ctl("backup", "verify", site.place)[0] == 0


def test_after_snapshot_restore_doctor_suggests_retiring_the_previous_backup_timeline(site):
    (old,) = timelines(site)
    with site.serving("one") as client:
        client.maintenance.save_snapshot(file := site.home / "saved.db")
    assert ctl("snapshot", "restore", file, "--data-dir", site.home / "two")[0] == 0
    with site.serving("two"):
        wait_until(lambda: f"--timeline {old} --successor" in doctor(site), "the note", 10)


def test_the_command_that_verify_advises_restores_an_encrypted_archive(tmp_path):
    site, key = Site(tmp_path), tmp_path / "key"
    key.touch(0o600)
    key.write_text("ab" * 32)
    for name in "one", "empty":
        with site.serving(name, backup_key_file=str(key)):
            pass
    said = ctl("backup", "verify", site.place, "--key-file", key)[1]
    (command,) = re.findall("`pykvctl (backup restore [^`]*)`", said)
    filled = {"DIR": site.home / "empty", "FILE": key}
    assert ctl(*(filled.get(word, word) for word in shlex.split(command)))[0] == 0
    assert "--initial-cluster" in said


def test_verify_reports_no_loss_for_clusters_that_share_an_archive(site):
    with site.serving("other", initial_cluster_token="other"):
        assert not pykvd.backup.verify(site.place).problems
    with site.serving("one"), site.serving("with the same ID"):
        wait_until(lambda: not pykvd.backup.verify(site.place).problems, "the answer of the first")


def test_backup_restore_and_verify_name_timelines_and_a_revision_bump_is_not_an_archive_gap(site):
    (old,) = timelines(site)
    words = ["backup", "restore", site.place, "--latest", f"--data-dir={site.home}/one"]
    shown = on_pty([*words, "--replace"], {"COLUMNS": "500"}).decode()
    assert re.search(f"written at 20.*, from timeline {old}", shown)
    assert ("start the server as usual" in shown, "`pykvd " in shown) == (True, False)
    with site.serving("one") as client:
        client.put("key", "later")
    status, said = ctl("backup", "verify", site.place)
    assert (status, "gap" in said) == (0, False)
    assert re.findall(r"20.*, from timeline (\w+)", said) == timelines(site)
    value = json.loads(run_cli(["backup", "verify", site.place, "-w", "json"], {})[0])
    assert [each["timeline"] for each in value["timelines"]] == timelines(site)


def test_backup_verify_gives_no_warning_after_a_restored_clusters_old_backups_are_pruned(site):
    replace(site)
    with site.serving("one", backup_every=0.1) as client:
        revision = client.put("key", "later").revision
        wait_until(lambda: [*site.home.glob(f"archive/*/*{revision}-snapshot-*")][2:], "snapshots")
    assert pykvd.backup.prune(site.place, "1ms")
    status, said = ctl("backup", "verify", site.place)
    assert (status, "Warning" in said) == (0, False), said


def test_backup_retire_refuses_a_cyclic_or_unknown_successor_timeline(site):
    (old,) = timelines(site)
    replace(site)
    replace(site)
    with site.serving("one"):
        new = timelines(site)[-1]
    for successor, error in ((old, "which it has retired"), (new, "itself"), ("x", "no timeline")):
        with pytest.raises(ArchiveError, match=error):
            pykvd.backup.retire(site.place, new, successor=successor)


def test_verify_fails_after_an_encryption_key_change_until_its_advice_is_followed(site):
    key = site.home / "key"
    key.touch(0o600)
    key.write_text("ab" * 32)
    replace(site)
    with site.serving("one", backup_key_file=str(key)):
        pass
    assert "delete" not in ctl("backup", "verify", site.place)[1]
    status, said = ctl("backup", "verify", site.place, "--key-file", key)
    assert status == 1
    shutil.rmtree(*re.findall(r"or delete (\S+)", said))
    assert ctl("backup", "verify", site.place, "--key-file", key)[0] == 0


def test_restore_if_missing_restores_a_deleted_data_directory_and_skips_an_existing_store(tmp_path):
    place, directory = tmp_path / "archive", tmp_path / "app"

    def start():
        restored = pykvd.backup.restore(place, Target(data_dir=directory), if_missing=True)
        with pykvd.open(directory, pykvd.Config(backup_to=str(place))) as db:
            assert pykvd.backup.restore(place, Target(data_dir=directory), if_missing=True) is None
            starts = (db.get_text("starts") or "") + "x"
            db.put("starts", starts)
        db.wait_stopped()
        return bool(restored), starts

    assert start() == (False, "x")
    shutil.rmtree(directory)
    assert start() == (True, "xx")
    shutil.rmtree(directory / "member")
    assert start() == (True, "xxx")
    assert not pykvd.backup.verify(place).problems


def test_restore_if_missing_lists_the_archive_only_once(site):
    with patch.object(Archive, "catalog", autospec=True, side_effect=Archive.catalog) as listing:
        assert site.restore("two", if_missing=True)
    assert listing.call_count == 1


def test_only_one_of_several_concurrent_restores_if_missing_takes_effect(site):
    with ThreadPoolExecutor(3) as pool:
        found = pool.map(lambda _: site.restore("two", if_missing=True), range(3))
        assert sum(map(bool, found)) == 1


@pytest.mark.parametrize("left", ["lost+found", "member"])
def test_restore_if_missing_restores_into_a_directory_with_unrelated_files(site, left):
    (site.home / "two" / left).mkdir(parents=True)
    words = ("backup", "restore", site.place, "--if-missing", "--data-dir", site.home / "two")
    assert "Restored revision 2" in ctl(*words)[1]
    assert ctl(*words) == (0, f"Restored nothing: {site.home / 'two'} has a store\n")
    assert "not both" in ctl(*words, "--replace")[1]


def test_restore_if_missing_restores_nothing_over_a_wal_whose_database_is_missing(site):
    """It has acknowledged writes, and the store's disk may only be unmounted."""
    shutil.rmtree(site.home / "one/member/db")
    said = ctl("backup", "restore", site.place, "--if-missing", "--data-dir", site.home / "one")[1]
    assert re.fullmatch("Restored nothing: .* holds a log, but .* holds no store\n", said)


@pytest.mark.parametrize("place", ["no share/archive", "one/served", "one/served/archive"])
def test_restore_if_missing_needs_the_archive_only_if_there_is_no_store(site, place):
    site.place = site.home / place
    assert site.restore("one", if_missing=True) is None
    with pytest.raises(StoreError):
        site.restore("two", if_missing=True)
    assert not (site.home / "two").exists()


def test_doctor_warns_if_two_servers_shared_an_archive_and_its_advice_unblocks_restores(site):
    site.restore("two", if_missing=True)
    with site.serving("one") as old, site.serving("two"):
        old.put("key", "overlap")
        warning = (
            "warning\tbackups\tthe next restore with --if-missing.*`pykvctl (backup retire.*)`"
        )
        wait_until(lambda: re.search(warning, doctor(site)), "the warning", 30)
        (command,) = re.findall(warning, doctor(site))
    words = ("backup", "restore", site.place, "--if-missing", "--data-dir", site.home / "three")
    assert "backup retire" in ctl(*words)[1]
    assert ctl(*shlex.split(command))[0] == ctl(*words)[0] == 0


def test_backup_verify_reports_a_write_to_the_old_server_that_its_restored_copy_lacks(site):
    site.restore("two")
    with site.serving("one") as client:
        client.put("key", "late")
    with site.serving("two"):
        wait_until(lambda: is_behind(site), "the metric", 20)
    (problem,) = pykvd.backup.verify(site.place).problems
    (command,) = re.findall("`pykvctl (backup restore [^`]*)`", problem)
    assert ctl(*shlex.split(command.replace("DIR", str(site.home / "two"))))[0] == 0
    with site.serving("two") as client:
        assert client.get("key").value == b"late"
    assert not pykvd.backup.verify(site.place).problems


def test_doctors_advice_merges_an_old_servers_late_write_into_the_restored_cluster(site):
    site.restore("two", if_missing=True)
    with site.serving("one") as client:
        client.put("shop/late", "1")
    with site.serving("two") as client:
        client.put("shop/newer", "1")
        wait_until(lambda: is_behind(site), "the metric", 20)
        advice = "`pykvctl ([^`]*)--replace --data-dir DIR`.*`(--into[^`]*)`"
        command = "".join(re.search(advice, doctor(site)).groups())
        command = command.replace("ENDPOINT", site.endpoint).replace("PREFIX", "shop/")
        assert ctl(*shlex.split(command))[0] == 0
        assert client.range("shop/", prefix=True).count == 2
