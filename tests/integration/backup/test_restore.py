"""Servers archive to a directory, and what is restored from it is started and looked at."""

import os
import time
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import grpc
import pytest

import pykvd
import pykvd.backup
from pykvd.backup import BUMP_REVISION, ArchiveError, Target
from pykvd.config.urls import parse_members
from pykvd.offline.restore import restore as restore_snapshot
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.forming.initial_cluster import new_cluster
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend.environment import TABLES, Environment
from tests.harness import wait_until
from tests.integration.backup.site import Site
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path)


def test_a_restore_has_the_roles_and_leases_of_the_chosen_time(site: Site) -> None:
    with site.serving("one") as client:
        client.auth.add_role("early")
        lease = client.lease(3600)
        client.put("key", "then", lease=lease)
        at = time.time_ns()
        client.auth.add_role("late")
        lease.revoke()
    stopped = time.time_ns()
    with site.serving("one") as client:
        client.auth.delete_role("early")
    site.restore("two", at=at)
    site.restore("three", at=stopped)
    with site.serving("two", backup_to="") as client:
        assert (client.auth.roles(), client.get("key").value) == (["early"], b"then")
        assert client.existing_lease(lease.id).ttl == 3600
    with site.serving("three", backup_to="") as client:
        assert (client.auth.roles(), client.get("key")) == (["early", "late"], None)


def test_restoring_a_revision_older_than_the_first_snapshot_requires_the_later_auth_flag(
    site: Site,
) -> None:
    with site.serving("one", backup_to="") as client:
        revision = client.put("key", "old").revision
        client.put("key", "new")
    with site.serving("one"):
        pass
    assert [(e.first, e.last, e.keys_only) for e in pykvd.backup.list(site.place, past=True)] == [
        (1, 3, True),
        (3, 3, False),
    ]
    assert pykvd.backup.read(site.place, revision=revision)[1][0].value == b"old"
    with pytest.raises(ArchiveError, match=r"restore --revision 3, .* --later-auth"):
        site.restore("two", revision=revision)
    assert "may be those of a later" in site.restore("two", revision=2, later_auth=True).warnings[0]


def test_a_restored_cluster_starts_at_a_revision_above_all_archived_revisions(site: Site) -> None:
    with site.serving("one") as client:
        for number in range(5):
            client.put("key", str(number))
    three = {
        "name": "a",
        "initial_cluster": "a=http://127.0.0.1:1,b=http://127.0.0.1:2",
        "initial_advertise_peer_urls": "http://127.0.0.1:1",
    }
    assert site.restore("two", revision=5).bumped_to == BUMP_REVISION + 5
    with site.serving("two") as client:
        seen = client.put("key", "later").revision
    assert site.restore("latest").revision == seen
    # The clock is beyond the archive, so the members leave the rest to their first start.
    assert site.restore("three", three, revision=6).bumped_to == 1006
    with patch("pykvd.offline.revision_bump.clock_revision", return_value=0):
        begun = site.restore("slow clock", three, revision=6).bumped_to
    assert (begun > seen, begun % BUMP_REVISION) == (True, 6)
    # Had the members of that cluster begun to archive, a late one would get another revision.
    archive = Archive.open(site.place)
    name = archive.catalog().timelines[-1].snapshots[0].name
    members = parse_members(three["initial_cluster"])
    history = name.timeline._replace(
        cluster_id=new_cluster("a", members, "etcd-cluster").identity.cluster_id, number=7
    )
    archive.write(name._replace(timeline=history, first=begun, last=begun), [b""])
    source = archive.catalog().timelines[0].id.short
    with pytest.raises(ArchiveError, match=f"late member of it add --bump-revision {begun - 6}"):
        site.restore("four", three, revision=6, timeline=source)
    late = site.restore("four", three, revision=6, timeline=source, bump_revision=begun - 6)
    assert late.bumped_to == begun


def test_restore_falls_back_from_damaged_snapshots_but_fails_on_a_gap_in_the_archived_log(
    site: Site,
) -> None:
    with site.serving("one", backup_every=0.2) as client:
        while len(site.objects("snapshot")) < 3 or len(site.objects("log")) < 3:
            newest = site.archived(client.put("key", "value").revision)
    for path in site.objects("snapshot")[1:]:
        path.write_bytes(path.read_bytes()[:-1])
    done = site.restore("two")
    assert done.revision == newest
    assert "is damaged: it was cut short or altered; other objects were used" in done.warnings[0]
    for path in (*site.objects("snapshot")[1:], site.objects("log")[1]):
        path.unlink()
    assert pykvd.backup.list(site.place)[-1].gap
    assert "is missing" in pykvd.backup.verify(site.place).problems[0]
    with pytest.raises(ArchiveError, match=f"revision {newest}, cannot be restored"):
        site.restore("three")
    assert not (site.home / "three").exists()


@pytest.mark.parametrize("source", ["archive", "snapshot"])
def test_a_restored_cluster_clears_the_alarm_of_a_former_member(site: Site, source: str) -> None:
    file = site.home / "snapshot.db"
    with site.serving("one", initial_cluster_token="old", quota_backend_bytes=1 << 20) as client:
        with suppress(pykvd.client.EtcdError):
            client.put("key", bytes(1 << 20))
        wait_until(client.maintenance.alarms, "the alarm")
        assert run_cli(["--endpoints", site.endpoint, "snapshot", "save", str(file)], {})[2] == 0
    if source == "archive":
        site.restore("two")
    else:
        restore_snapshot(file, Target(data_dir=site.home / "two"))
    with site.serving("two", backup_to="") as client:
        wait_until(lambda: not client.maintenance.alarms(), "the end of the alarm")


@pytest.mark.parametrize("source", ["archive", "snapshot"])
def test_restoring_a_backup_with_a_corrupt_alarm_warns_clears_the_alarm_and_allows_writes(
    site: Site, source: str
) -> None:
    file = site.home / "snapshot.db"
    with site.serving("one") as client:
        client.put("key", "old")
        alarm = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.CORRUPT)
        with grpc.insecure_channel(site.endpoint) as channel:
            channel.unary_unary("/etcdserverpb.Maintenance/Alarm")(alarm.SerializeToString(), 30)
        assert run_cli(["--endpoints", site.endpoint, "snapshot", "save", str(file)], {})[2] == 0
    told: list[str] = []
    if source == "archive":
        told += site.restore("two").warnings
    else:
        target = Target(data_dir=site.home / "two")
        restore_snapshot(file, target, report=lambda message, **_: told.append(message))
    assert sum("alarm CORRUPT" in each for each in told) == 1
    with site.serving("two", backup_to="") as client:
        assert client.put("key", "new").revision
        assert not client.maintenance.alarms()


def test_the_manual_documents_what_a_restore_keeps_of_every_store_table() -> None:
    manual = (Path(__file__).parents[3] / "docs/reference/archives.md").read_text()
    section = manual.partition("## What a restore keeps")[2].partition("\n## ")[0]
    assert [each for each in TABLES if f"`{each}`" not in section] == []


def test_reading_an_archive_raises_if_the_original_and_the_restored_cluster_both_wrote_to_it(
    site: Site,
) -> None:
    with site.serving("one") as client:
        client.put("who", "one")
    site.restore("two")
    with site.serving("two") as client:
        client.put("who", "two")
    assert pykvd.backup.read(site.place)[1][0].value == b"two"
    with site.serving("one") as client:
        client.put("who", "one again")
    with pytest.raises(ArchiveError, match="several clusters"):
        pykvd.backup.read(site.place)


def test_prune_and_restore_leave_files_of_other_programs_untouched(site: Site) -> None:
    """They lie in the archive, in its history and beside the directory that is restored."""
    with site.serving("one") as client:
        client.put("key", "value")
    first = site.objects("snapshot")[0]
    history, name = first.parent, first.name
    ours = history / f".{name}.0123abcd.part"
    beside = ("notes.part", ".video.mp4.0123abcd.part", f"{name}.part", f".{name}.part")
    beside += (f"{name}.bak", name.replace("-snapshot-", "-snapshot-0"))
    foreign = [
        *(history / each for each in beside),
        history / name.replace("-snapshot-", "-log-") / "in a directory",
        *(history.parent / each for each in (name, ours.name, f"0{history.name}/{name}")),
        *(site.home / each for each in ("data.mdb", ".two-other/data.mdb", "two.part")),
    ]
    for path in (ours, *foreign):
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(b"theirs")
        os.utime(path, (0, 0))
    with site.serving("one", backup_every=0.05, backup_keep="1ms") as client:
        client.put("key", "later")
        wait_until(lambda: not first.exists(), "pruning")
    pykvd.backup.prune(site.place, "1ms")
    assert not pykvd.backup.verify(site.place).problems
    site.restore("two")
    assert not ours.exists()
    assert [each.read_bytes() for each in foreign] == [b"theirs"] * len(foreign)


def test_clusters_that_share_an_archive_are_read_separately(site: Site) -> None:
    for name in ("one", "two"):
        with site.serving(name, initial_cluster_token=name) as client:
            client.put("who", name)
    with pytest.raises(ArchiveError, match="several clusters: choose with --timeline"):
        site.restore("three")
    with site.serving("one") as client:
        client.delete("who")
        words = ["backup", "restore", site.place, "--revision=2", "--prefix=who"]
        assert run_cli([*words, "--into", site.endpoint], {})[2] == 0
        assert client.get("who").value == b"one"
    before = set(site.objects("*"))
    with site.serving("one", backup_every=0.05, backup_keep="1ms"):
        wait_until(lambda: before - set(site.objects("*")), "pruning")
    assert len({each.parent for each in before - set(site.objects("*"))}) == 1
    (other,) = [each for each in pykvd.backup.list(site.place) if each.first == 1]
    assert pykvd.backup.read(site.place, timeline=other.timeline.short)[1][0].value == b"two"


@pytest.mark.parametrize("exact", [False, True])
def test_a_restored_store_uses_no_quota_for_compacted_history(site: Site, exact: bool) -> None:
    with site.serving("one") as client:
        for number in range(30):
            client.put(f"gone/{number % 10}", bytes(100_000))
        client.delete("gone/", prefix=True)
        client.compact(oldest := client.put("key", "old").revision)
        client.put("key", "new")
    site.restore("two", exact=exact)
    with site.serving("two", backup_to="", quota_backend_bytes=1_000_000) as client:
        assert [kv.value for kv in client.scan("", prefix=True)] == [b"new"]
        assert not exact or client.get("key", revision=oldest).value == b"old"
        client.put("more", "")


def test_a_restore_succeeds_when_the_disk_is_too_full_for_a_second_copy_of_the_store(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: Environment, path: Path) -> None:
        path.mkdir()
        raise OSError(28, "No space left on device")

    with site.serving("one") as client:
        client.put("key", "old")
        client.put("key", "new")
    monkeypatch.setattr(Environment, "copy_to", full)
    site.restore("two")
    with site.serving("two", backup_to="") as client:
        assert client.get("key").value == b"new"
