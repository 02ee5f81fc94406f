"""What `backup prune` removes and reports."""

import json
import os
import re

import pytest

import pykvd.backup
from pykvd.store.archive import StoreError
from pykvd.store.archive.stores import DirectoryStore
from tests.harness import wait_until
from tests.harness.spoiling import spoil_snapshots
from tests.integration.backup.site import Site
from tests.integration.pykvctl.runner import run_cli
from tests.unit.store.archive.bucket import serving

BUCKET = "s3://bucket/c"


def fill(site, name, count=6, **options):
    goal = len(site.objects("snapshot")) + count
    with site.serving(name, backup_every=0.05, **options) as client:
        while len(site.objects("snapshot")) < goal:
            site.archived(client.put("key", "value").revision)


def snapshots(site):
    return sorted(site.objects("snapshot"), key=lambda each: each.name.split("-")[4])


def prune(place, *flags):
    """Returns the exit status, the paths that were reported as removed, and the messages."""
    words = ["backup", "prune", place, "--keep=1ms", "-w", "json", *map(str, flags)]
    out, err, status = run_cli(words, {})
    return status, json.loads(out)["objects"], err.decode()


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    fill(site, "one")
    return site


@pytest.fixture
def encrypted(tmp_path):
    (key := tmp_path / "key").touch(0o600)
    key.write_text("ab" * 32)
    site = Site(tmp_path)
    fill(site, "one", backup_key_file=str(key))
    return site


@pytest.fixture
def bucket(site, monkeypatch):
    """A bucket with a copy of the site's archive."""
    with serving(monkeypatch) as server:
        paths = [*snapshots(site), *site.objects("log")]
        server.objects = {f"c/{e.relative_to(site.place)}": e.read_bytes() for e in paths}
        yield server


def test_prune_keeps_the_last_good_snapshot_and_fails_if_the_later_ones_are_damaged(site):
    _, good, *damaged = snapshots(site)
    for each in damaged:
        os.truncate(each, 0)
    _, planned, _ = prune(site.place, "--dry-run")
    status, removed, said = prune(site.place)
    assert (status, removed) == (1, planned)
    assert re.match("Error: .* expired objects are kept, .* is damaged", said)
    assert snapshots(site) == [good, *damaged]
    with pytest.warns(RuntimeWarning, match="expired objects are kept"):
        assert not pykvd.backup.prune(site.place, "1ms")
    site.restore("two")


@pytest.mark.parametrize("has_key", [False, True], ids=["without key", "with key"])
def test_prune_removes_the_old_backups_of_an_encrypted_archive(encrypted, has_key):
    flags = ("--key-file", encrypted.home / "key") if has_key else ()
    status, _, said = prune(encrypted.place, *flags)
    assert (status, said) == (0, "")
    assert len(snapshots(encrypted)) <= 3


@pytest.mark.parametrize(
    ("damage", "needs_key"),
    [
        (lambda data: data[:-1], False),
        (lambda data: data[:400].ljust(len(data), b"\0"), False),
        (lambda data: data + b"\0", False),
        (lambda data: data[:400] + bytes([data[400] ^ 1]) + data[401:], True),
    ],
    ids=["cut", "zeroed", "extended", "altered"],
)
def test_prune_notices_damage_in_an_encrypted_snapshot(encrypted, damage, needs_key):
    _, good, *damaged = snapshots(encrypted)
    for each in damaged:
        each.write_bytes(damage(each.read_bytes()))
    flags = ("--key-file", encrypted.home / "key") if needs_key else ()
    assert prune(encrypted.place, *flags)[0] == 1
    assert snapshots(encrypted)[0] == good


def test_prune_of_a_rehearsals_timeline_leaves_the_store_that_it_was_restored_from(site):
    original = {*site.objects("*")}
    site.restore("rehearsal")
    fill(site, "rehearsal")
    rehearsal = pykvd.backup.list(site.place)[-1].timeline
    status, removed, _ = prune(site.place, "--timeline", rehearsal.short)
    assert (status, {each.partition("/")[0] for each in removed}) == (0, {str(rehearsal)})
    assert original <= {*site.objects("*")}


def test_prune_warns_and_prunes_if_downloads_are_denied(bucket):
    bucket.download_error = (403, "AccessDenied")
    status, removed, said = prune(BUCKET)
    assert (status, bool(removed)) == (0, True)
    assert said.startswith("Warning: the snapshot that restores will need was not checked")


def test_prune_removes_nothing_if_a_download_fails_for_another_reason(bucket):
    bucket.download_error = (400, "BadRequest")
    with pytest.raises(StoreError, match="BadRequest"):
        pykvd.backup.prune(BUCKET, "1ms")
    assert not bucket.deletion_requests


@pytest.mark.parametrize("is_replaced", [False, True], ids=["unrelated", "replaced"])
def test_prune_goes_on_with_other_timelines_if_one_cannot_be_read(site, monkeypatch, is_replaced):
    unreadable = {*site.objects("*")}
    folder = snapshots(site)[0].parent.name
    if is_replaced:
        site.restore("one", {"replaces": True})
    fill(site, "one" if is_replaced else "another")
    read = DirectoryStore.read

    def read_or_fail(self, path):
        if path.startswith(folder):
            raise StoreError("input/output error")
        return read(self, path)

    monkeypatch.setattr(DirectoryStore, "read", read_or_fail)
    before = {*site.objects("*")}

    words = ["backup", "prune", site.place, "--keep=1ms"]
    _, said, status = run_cli(words, {})

    assert (status, b"input/output error" in said) == (1, True)
    assert unreadable <= {*site.objects("*")} < before


def test_prune_fails_if_every_deletion_is_refused(bucket):
    bucket.locked = {*bucket.objects}
    status, removed, said = prune(BUCKET)
    assert (status, removed) == (1, [])
    assert said.startswith("Error: the store refuses to remove")


def test_prune_reports_what_a_batch_has_removed_behind_refused_objects(bucket, monkeypatch):
    monkeypatch.setattr("pykvd.store.archive.object_store.LOCKED_MAX", 1)
    oldest, *later = prune(BUCKET, "--dry-run")[1]
    bucket.locked = {f"c/{oldest}"}
    assert prune(BUCKET) == (0, later, "Warning: the store refuses to remove 1 objects\n")


def doctor(site):
    return run_cli(["doctor", "--endpoints", site.endpoint], {})[0].decode()


def test_the_log_and_the_doctor_say_why_pruning_is_held_back(tmp_path, monkeypatch, caplog):
    site = Site(tmp_path)
    with site.serving("one", backup_every=0.1, backup_keep="100ms"):
        spoil_snapshots(monkeypatch, lambda _: 0)
        held = "pruning is held back, because a snapshot has not passed its check"
        wait_until(lambda: held in caplog.text, "the warning")
        assert f"warning\tbackups\t{held}" in doctor(site)
