"""No restore or forced recovery gives out a revision that an earlier cluster has given out."""

import json
import shutil
import time
import warnings
from contextlib import closing, contextmanager
from functools import partial
from itertools import pairwise
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

import pykvd
from pykvd.backup import BUMP_REVISION, ArchiveError, Target, restore, restore_snapshot
from pykvd.client import errors
from pykvd.cluster.node.machine import THIS_MACHINE
from pykvd.cluster.node.node import Node
from pykvd.common.clock_revisions import clock_revision
from pykvd.offline.convert import convert_snapshot
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.errors import CorruptStoreError
from tests.harness import PYKVD, wait_until
from tests.harness.damage import store_file
from tests.harness.levels import release_of
from tests.harness.releases import released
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


@contextmanager
def clock_moved(revisions):
    """Give the servers that start meanwhile a clock that is ahead by so many revisions."""
    machine = THIS_MACHINE._replace(time_ns=lambda: time.time_ns() + revisions * 10_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pykvd.server.running.Node", partial(Node, machine=machine))
        yield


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


def test_restores_within_seconds_rise_whichever_backup_each_takes(snapshot, tmp_path):
    young = tmp_path / "0.db"
    sources = [snapshot, young, young, snapshot]
    revisions = [first_revision(each, tmp_path / str(at)) for at, each in enumerate(sources)]
    assert all(earlier + 100 < later for earlier, later in pairwise([*revisions, now() + 101]))


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_restores_that_replace_or_read_an_archive_stay_behind_the_clock(snapshot, tmp_path):
    archive, data = tmp_path / "archive", tmp_path / "data"
    revisions = [first_revision(snapshot, data, backup_to=str(archive))]
    restore(archive, Target(data_dir=tmp_path / "from the archive"))
    restore_snapshot(snapshot, Target(data_dir=data, replaces=True))
    for directory in (tmp_path / "from the archive", data):
        with serving(directory) as client:
            revisions.append(client.put("k", "new").revision)
    assert all(earlier < later for earlier, later in pairwise([*revisions, now()]))


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_two_restores_of_data_that_are_ahead_of_the_clock_differ(snapshot, tmp_path):
    restore_snapshot(snapshot, Target(data_dir=tmp_path / "ahead"))
    with clock_moved(2 * BUMP_REVISION), serving(tmp_path / "ahead") as client:
        ahead = client.put("k", "ahead").revision
        client.maintenance.save_snapshot(tmp_path / "ahead.db")
    with clock_moved(2 * BUMP_REVISION):
        first, second = (first_revision(tmp_path / "ahead.db", tmp_path / name) for name in "ab")
    assert ahead + BUMP_REVISION < first < second - 100


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_a_start_with_a_slow_clock_skips_what_the_restore_has_left_to_it(snapshot, tmp_path):
    young = first_revision(snapshot, tmp_path / "young")
    with clock_moved(-BUMP_REVISION):
        assert first_revision(tmp_path / "young.db", tmp_path / "slow") > young + BUMP_REVISION


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_a_file_of_etcd_skips_if_it_is_to_replace_even_nothing(snapshot, tmp_path):
    file = tmp_path / "etcd.db"
    convert_snapshot(snapshot, file, lambda *_: None)
    assert first_revision(file, tmp_path / "migrated") == 3
    for directory in (tmp_path / "migrated", tmp_path / "new disk"):
        with warnings.catch_warnings(action="ignore"):
            restore_snapshot(file, Target(data_dir=directory, replaces=True))
        before = now()
        with serving(directory) as client:
            assert client.put("k", "new").revision > before


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_records_from_a_file_of_etcd_have_their_own_checksums_at_once(snapshot, tmp_path):
    convert_snapshot(snapshot, tmp_path / "etcd.db", lambda *_: None)
    restore_snapshot(tmp_path / "etcd.db", Target(data_dir=tmp_path / "data"))
    file = store_file(tmp_path / "data")
    with closing(Environment(file, readonly=True)) as store:
        with file.open("r+b") as raw:
            raw.write(file.read_bytes().replace(b"saved", b"faked"))
        with pytest.raises(CorruptStoreError):
            list(store.scan(0, 1 << 90))


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_a_time_between_the_backup_and_the_first_start_reads_the_restored_state(snapshot, tmp_path):
    # The times of revisions are exact to a second.
    moment = time.time() + 5
    restore_snapshot(snapshot, Target(data_dir=tmp_path / "data"))
    with clock_moved(10**6), serving(tmp_path / "data") as client:
        client.put("k", "new")
        assert client.get("k", revision=client.revision_at(moment)).value == b"saved"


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


@pytest.mark.parametrize("snapshot", [7], indirect=True)
@pytest.mark.parametrize("bump", [BUMP_REVISION, 1000], ids=["first recovery", "second recovery"])
def test_a_late_member_is_told_the_bump_with_which_the_others_left_the_archive(
    snapshot, tmp_path, bump
):
    archive = tmp_path / "archive"
    if bump < BUMP_REVISION:
        restore_snapshot(snapshot, Target(data_dir=tmp_path / "old"))
    with serving(tmp_path / "old", backup_to=str(archive)) as client:
        saved = client.put("k", "saved").revision
    (source,) = archive.glob("2-*")
    moment = {"revision": saved, "timeline": source.name.rpartition("-")[2]}
    with clustered(flags=[f"--backup-to={archive}"]) as cluster:
        *early, late = cluster
        for member in early:
            restore(archive, target_of(member), **moment)
        start(early)
        wait_until(lambda: len({e.parent for e in archive.glob("*/0*-snapshot-*")}) > 1, "a backup")
        with pytest.raises(ArchiveError, match=f"add --bump-revision {bump},"):
            restore(archive, target_of(late), **moment)
        restore(archive, target_of(late), bump_revision=bump, **moment)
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


@pytest.mark.parametrize("snapshot", [7], indirect=True)
def test_a_restore_begins_above_a_cluster_that_was_restored_and_then_forced(snapshot, tmp_path):
    with clustered(("n1", "n2")) as cluster:
        survivor, lost = cluster
        for member in cluster:
            restore_snapshot(snapshot, target_of(member))
        start(cluster)
        with pykvd.Client(survivor.endpoint, timeout=60) as client:
            restored = client.put("k", "restored").revision
            client.maintenance.save_snapshot(tmp_path / "restored.db")
        lost.kill()
        survivor.stop()
        (survivor.data / "force-new-cluster").touch()
        before = now()
        survivor.start()
        forced = put(survivor)
    assert restored < before < forced < first_revision(tmp_path / "restored.db", tmp_path / "last")


def test_a_forced_survivor_skips_under_a_held_level_and_an_older_release_joins_it(tmp_path):
    with clustered(("n1", "n2")) as cluster:
        survivor, lost = cluster
        survivor.kind = lost.kind = released("0.15.0", tmp_path / "old")
        cluster.start()
        put(survivor)
        lost.kill()
        survivor.stop()
        survivor.kind = PYKVD
        survivor.flags += ("--hold-level",)
        (survivor.data / "force-new-cluster").touch()
        before = now()
        survivor.start()
        revision = put(survivor)
        assert revision > before
        newcomer = cluster.newcomer("n3")
        newcomer.kind = lost.kind
        with pykvd.Client(survivor.endpoint, timeout=60) as client:
            client.cluster.add([newcomer.peer_url], learner=True)
        newcomer.initial_cluster = f"n1={survivor.peer_url},n3={newcomer.peer_url}"
        newcomer.start()
        assert put(survivor) == revision + 1
        wait_until(lambda: newcomer.status().header.revision == revision + 1, "the same revision")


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
