"""No restore or forced recovery gives out a revision that an earlier cluster has given out."""

import json
import shutil
import time
from contextlib import contextmanager
from functools import partial
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

import pykvd
from pykvd.backup import BUMP_REVISION, ArchiveError, Target, restore, restore_snapshot
from pykvd.client import errors
from pykvd.cluster.node.machine import THIS_MACHINE
from pykvd.cluster.node.node import Node
from pykvd.store.apply.recoveries import clock_revision
from tests.harness import wait_until
from tests.harness.levels import release_of
from tests.integration.cluster.cluster import clustered


def now():
    return clock_revision(time.time_ns())


@contextmanager
def serving(data_dir, **options):
    config = pykvd.Config(unsafe_no_fsync=True, **options)
    with (
        pykvd.serve(config, data_dir=data_dir, port=0) as server,
        pykvd.Client(server.endpoint, timeout=60) as client,
    ):
        yield client


@pytest.fixture(params=[6, 7], ids="level {}".format)
def snapshot(request, tmp_path):
    """A snapshot at revision 2, of the last release's level or of today's."""
    with release_of(request.param), serving(tmp_path / "saved") as client:
        client.put("k", "saved")
        client.maintenance.save_snapshot(tmp_path / "saved.db")
    return tmp_path / "saved.db"


def first_revision(snapshot, data_dir, **options):
    """Restore a lone member, and return the revision of its first write."""
    restore_snapshot(snapshot, Target(data_dir=data_dir))
    with serving(data_dir, **options) as client:
        revision = client.put("k", "new").revision
        client.maintenance.save_snapshot(data_dir.with_suffix(".db"))
    return revision


def target_of(member):
    return Target(
        name=member.name,
        initial_cluster=member.initial_cluster,
        initial_advertise_peer_urls=member.peer_url,
        data_dir=member.data,
    )


def start(members):
    for member in members:
        member.spawn()
    for member in members:
        member.wait_ready()


def put(member):
    with pykvd.Client(member.endpoint, timeout=60) as client:
        return client.put("k", "new").revision


def test_a_restored_cluster_begins_at_its_clock_and_shows_one_restore(snapshot, tmp_path):
    before = now()
    revision = first_revision(snapshot, tmp_path / "first")
    assert before < revision < now()
    with serving(tmp_path / "first") as client:
        assert client.history("k").restores == [(2, revision - 1)]
        assert client.put("k", "restarted").revision == revision + 1


def test_two_restores_of_a_backup_of_a_young_restored_cluster_differ(snapshot, tmp_path):
    """Their floor is hours ahead of the clock."""
    young = first_revision(snapshot, tmp_path / "young")
    first, second = (first_revision(tmp_path / "young.db", tmp_path / name) for name in "ab")
    assert young + BUMP_REVISION < first < second - 100


def test_with_a_clock_in_the_past_the_bump_remains(snapshot, tmp_path, monkeypatch):
    machine = THIS_MACHINE._replace(time_ns=lambda: time.time_ns() % 10**17)
    monkeypatch.setattr("pykvd.server.running.Node", partial(Node, machine=machine))
    assert first_revision(snapshot, tmp_path / "data") == 2 + BUMP_REVISION + 1


@pytest.mark.parametrize("snapshot", [6], indirect=True)
def test_a_held_level_skips_only_the_bump_also_after_it_is_raised(snapshot, tmp_path):
    revision = first_revision(snapshot, tmp_path / "data", hold_level=True)
    assert revision == 2 + BUMP_REVISION + 1
    with serving(tmp_path / "data") as client:
        assert client.put("k", "raised").revision == revision + 1


def test_an_exact_restore_of_a_restored_store_without_writes_stays_exact(snapshot, tmp_path):
    restore_snapshot(snapshot, Target(data_dir=tmp_path / "held"))
    with serving(tmp_path / "held", hold_level=True) as client:
        revision = client.maintenance.status().revision
        client.maintenance.save_snapshot(tmp_path / "again.db")
    restore_snapshot(tmp_path / "again.db", Target(data_dir=tmp_path / "exact"), bump_revision=0)
    with serving(tmp_path / "exact") as client:
        assert client.put("k", "").revision == revision + 1


def test_three_members_that_are_restored_separately_agree_although_one_is_late(snapshot):
    with clustered() as cluster:
        *early, late = cluster
        for member in early:
            restore_snapshot(snapshot, target_of(member))
        before = now()
        start(early)
        revision = put(early[0])
        assert revision > before
        restore_snapshot(snapshot, target_of(late))
        late.start()
        assert cluster.wait_equal() == revision


def test_a_late_member_is_told_the_bump_with_which_the_others_left_the_archive(tmp_path):
    archive = tmp_path / "archive"
    with serving(tmp_path / "old", backup_to=str(archive)) as client:
        client.put("k", "saved")
    (source,) = archive.glob("2-*")
    moment = {"revision": 2, "timeline": source.name.rpartition("-")[2]}
    with clustered(flags=[f"--backup-to={archive}"]) as cluster:
        *early, late = cluster
        for member in early:
            restore(archive, target_of(member), **moment)
        start(early)
        wait_until(lambda: len({e.parent for e in archive.glob("*/0*-snapshot-*")}) > 1, "a backup")
        with pytest.raises(ArchiveError, match=f"add --bump-revision {BUMP_REVISION},"):
            restore(archive, target_of(late), **moment)
        restore(archive, target_of(late), bump_revision=BUMP_REVISION, **moment)
        late.start()
        assert put(late) == cluster.wait_equal()


def test_a_forced_survivor_repeats_no_revision_that_it_has_missed(tmp_path):
    with clustered() as cluster:
        cluster.start()
        survivor, *others = cluster
        known = put(survivor)
        survivor.kill()  # so that its store gets that write and the skip in one commit
        cluster.leader()
        missed = put(others[0])
        for member in others:
            member.kill()
        shutil.copytree(survivor.data, tmp_path / "image")
        for _ in range(2):
            shutil.rmtree(survivor.data)
            shutil.copytree(tmp_path / "image", survivor.data)
            (survivor.data / "force-new-cluster").touch()
            survivor.start()
            with pykvd.Client(survivor.endpoint, timeout=60) as client:
                with pytest.raises(errors.Compacted), client.watch("k", start_revision=missed) as w:
                    w.get(60)
                revision = client.put("k", "forced").revision
                assert client.history("k").restores == [(known, revision - 1)]
            assert revision > max(missed, known + BUMP_REVISION)
            missed = revision
            survivor.stop()


def test_the_v2_index_continues_from_the_new_revision_and_older_waits_get_401(tmp_path):
    def v2(client, method, path):
        request = Request(f"http://{client.endpoints[0]}/v2/keys/{path}", method=method)
        try:
            response = urlopen(request, timeout=60)
        except HTTPError as error:
            response = error
        with response:
            return json.load(response)

    with serving(tmp_path / "old", enable_v2=True) as client:
        saved = v2(client, "PUT", "k?value=saved")["node"]["modifiedIndex"]
        client.maintenance.save_snapshot(tmp_path / "backup.db")
    restore_snapshot(tmp_path / "backup.db", Target(data_dir=tmp_path / "new"))
    with serving(tmp_path / "new") as client:
        index = begun = client.maintenance.status().revision
    for _ in range(2):
        with serving(tmp_path / "new", enable_v2=True) as client:
            index += 1
            assert v2(client, "PUT", "k?value=new")["node"]["modifiedIndex"] == index
            assert v2(client, "GET", f"k?wait=true&waitIndex={index}")["node"]["value"] == "new"
            for older in (saved, saved + 20, begun):
                assert v2(client, "GET", f"k?wait=true&waitIndex={older}")["errorCode"] == 401
