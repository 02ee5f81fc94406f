"""A restore raises the revision and keeps the history: what clients see of skipped revisions."""

import asyncio
import json
from contextlib import contextmanager
from dataclasses import replace

import pytest

import pykvd
from pykvctl.tasks.clusters import oldest_revision
from pykvd import backup
from pykvd.backup import BUMP_REVISION, Target, restore_snapshot
from pykvd.client import Client, Restore, errors, txn
from pykvd.common.etcd import methods
from pykvd.common.formats import RESTORE_MARKER
from pykvd.pb import pykvd_pb2 as pb
from tests.harness import wait_until
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.pykvctl.runner import run_cli

SAVED = 5
#: What the clock of a restored cluster shows here.
RESTORED = 3_000_000_000_000
GAP_END = RESTORED - 2
NOTE = f"the store was recovered from revision {SAVED} as revision {RESTORED}"


@pytest.fixture(autouse=True)
def stopped_clock(monkeypatch):
    for module in ("store.apply.recoveries", "offline.revision_bump"):
        monkeypatch.setattr(f"pykvd.{module}.clock_revision", lambda _: RESTORED)


@contextmanager
def serving(data_dir, **settings):
    with (
        pykvd.serve(pykvd.Config(**settings), data_dir=data_dir, port=0) as server,
        Client(server.endpoint, timeout=60) as client,
    ):
        yield client


def cli(client, *words):
    out, err, status = run_cli([*words, f"--endpoints={client.endpoints[0]}"], {})
    return out.decode(), err.decode(), status


def first_events(client, start, count):
    with client.watch("k", start_revision=start) as watch:
        return [watch.get(60).value for _ in range(count)]


def told(client, start):
    """The compact revision with which a watch from `start` is cancelled."""
    with pytest.raises(errors.Compacted) as refusal:
        first_events(client, start, 1)
    return refusal.value.compact_revision


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    home = tmp_path_factory.mktemp("saved")
    with serving(home / "data") as client:
        client.put("k", "first")
        client.put("k", "second")
        client.put_many({"app/1": "1", "app/2": "2"})
        assert client.delete("app/", prefix=True).revision == SAVED
        client.maintenance.save_snapshot(home / "backup.db")
    return home / "backup.db"


@pytest.fixture
def data_dir(snapshot, tmp_path):
    restore_snapshot(snapshot, Target(data_dir=tmp_path / "data"))
    return tmp_path / "data"


@pytest.fixture
def client(data_dir):
    with serving(data_dir) as made:
        assert made.put("k", "third").revision == RESTORED + 1
        yield made


def test_skipped_revisions_are_refused_and_those_around_them_are_served(client):
    for revision in (SAVED + 1, SAVED + 2, GAP_END - 1):
        assert told(client, revision) == GAP_END
        with pytest.raises(errors.Compacted):
            client.get("k", revision=revision)
        with pytest.raises(errors.Compacted):
            client.txn().then(txn.get("k", revision=revision)).commit()
    values = [client.get("k", revision=each).value for each in (2, SAVED, GAP_END, RESTORED)]
    assert values == [b"first", b"second", b"second", b"second"]
    assert first_events(client, 2, 3) == [b"first", b"second", b"third"]
    assert first_events(client, SAVED, 1) == first_events(client, GAP_END, 1) == [b"third"]


def test_a_writing_transaction_may_read_a_skipped_revision_as_on_older_members(client):
    assert client.txn().then(txn.get("k", revision=SAVED + 1), txn.put("other", "")).commit()


@pytest.mark.parametrize("compacted", [SAVED, SAVED + 7, GAP_END - 1])
def test_a_compaction_within_the_gap_is_reported_as_one_at_its_end(client, compacted):
    client.compact(compacted)
    assert told(client, 2) == told(client, SAVED + 1) == GAP_END
    for found in (client.history("k"), client.history("", prefix=True)):
        assert (found.compact_revision, [e.revision for e in found]) == (GAP_END, [RESTORED + 1])


def test_history_shows_the_restore_in_its_place_and_no_marker(client):
    found = client.history("", prefix=True)
    assert [each.revision for each in found] == [2, 3, 4, 5, RESTORED + 1]
    assert found.restores == client.history("k").restores == [Restore(SAVED, RESTORED)]
    for words in (["k"], ["k", "--prefix"]):
        lines = cli(client, "history", *words)[0].splitlines()
        assert [line.startswith(f"# {NOTE}") for line in lines] == [False, False, True, False]
        value = json.loads(cli(client, "history", *words, "-w", "json")[0])
        assert value["restores"] == [{"backupRevision": SAVED, "revision": RESTORED}]
    deleted = methods.Method(methods.TIMELINE_DELETED, pb.DeletedRequest, pb.DeletedResponse)
    request = pb.DeletedRequest(key=b"\0", range_end=b"\0")
    response = client._runner.run(client._engine.call(deleted, request, None))
    assert [each.key for each in response.keys] == [b"app/1", b"app/2"]
    client.compact(RESTORED + 1)
    assert client.history("k").restores == []


@pytest.mark.parametrize("compacted", [0, 3, SAVED + 7])
def test_the_newest_changes_of_a_prefix_reach_across_the_restore(client, compacted, monkeypatch):
    monkeypatch.setattr("pykvd.client.history.history.SHORTEST_SPAN", 1)
    if compacted:
        client.compact(compacted)
    whole = client.history("", prefix=True)
    for limit in (1, 2, 3, 6):
        found = client.history("", prefix=True, limit=limit)
        assert found == replace(whole, changes=whole.changes[-limit:])


def test_undo_and_revert_reach_across_the_restore_and_name_it(client):
    for words in (["revert", "app/", "--rev=7"], ["undo", "app/", "--prefix", "--rev=7"]):
        _, err, status = cli(client, *words)
        assert (status, f"revision 7 was skipped: {NOTE}" in err) == (1, True), err
    out, err, _ = cli(client, "undo", "app/", "--prefix")
    assert ("2 of 2 keys" in out, NOTE in err) == (True, True)
    assert cli(client, "undo", "k")[1:] == ("", 0)
    client.revert("", revision=2, prune=True)
    assert [(each.key, each.value) for each in client.range("", prefix=True)] == [(b"k", b"first")]


@pytest.mark.parametrize(
    "kind", [Intermediary.GRPC_PROXY, pytest.param(Intermediary.ETCD_PROXY, marks=pytest.mark.etcd)]
)
def test_history_and_undo_cross_the_gap_behind_a_proxy(client, kind):
    with in_front_of(client.endpoints, kind) as front, Client(front.endpoint, timeout=60) as behind:
        assert told(behind, SAVED + 1) == GAP_END
        assert [each.revision for each in behind.history("app/", prefix=True)] == [4, SAVED]
        assert [each.revision for each in behind.history("app/", prefix=True, limit=1)] == [SAVED]
        assert len(behind.undo("app/", prefix=True).changes) == 2


def test_migrate_from_finds_a_compaction_that_lies_before_the_gap(client):
    async def oldest():
        async with pykvd.AsyncClient(client.endpoints, timeout=60) as source:
            return await oldest_revision(source, 1, RESTORED + 1)

    client.compact(3)
    assert asyncio.run(oldest()) == 3


def test_a_marker_that_a_client_has_written_skips_nothing(tmp_path):
    with serving(tmp_path) as client:
        for value in "abcd":
            client.put("k", value)
        client.put(RESTORE_MARKER + b"7", "2")
        client.delete(RESTORE_MARKER + b"7")
    with serving(tmp_path) as client:
        assert (client.get("k", revision=3).value, client.history("k").restores) == (b"b", [])


def test_compaction_by_count_does_not_count_skipped_revisions(data_dir):
    # The last five revisions are the marker's two, the gap's end, and 5 and 4.
    with serving(
        data_dir, auto_compaction_mode="revision", auto_compaction_retention="5"
    ) as client:
        wait_until(lambda: client.history("k").compact_revision, "the compaction")
        assert client.history("k").compact_revision == 3


def test_the_doctor_does_not_count_skipped_revisions(client):
    assert "revisions are kept" not in cli(client, "doctor")[0]


def test_a_restored_store_is_intact_and_its_archive_claims_no_skipped_revision(data_dir, tmp_path):
    archive = tmp_path / "archive"
    with serving(data_dir, backup_to=str(archive)) as client:
        client.put("k", "third")
        wait_until(lambda: any(archive.rglob("*snapshot*")), "the first backup")
    assert run_cli(["verify", f"--data-dir={data_dir}"], {})[2] == 0
    assert min(each.first for each in backup.list(archive, past=True)) >= RESTORED
    again = backup.restore(archive, Target(data_dir=tmp_path / "again"))
    with serving(tmp_path / "again") as client:
        assert [each.after.value for each in client.history("k")] == [b"first", b"second", b"third"]
        assert client.history("k").restores == [(SAVED, RESTORED), (RESTORED + 1, again.bumped_to)]
        assert told(client, RESTORED + 2) == again.bumped_to - 2


def test_a_lone_member_is_restored_above_the_store_that_it_replaces(snapshot, data_dir):
    with serving(data_dir) as client:
        used = client.put("k", "lost").revision
    # The second restore replaces a store that has not served, and must stay above the first store.
    for _ in range(2):
        restore_snapshot(snapshot, Target(data_dir=data_dir, replaces=True))
    with serving(data_dir) as client:
        assert client.put("k", "new").revision > used + BUMP_REVISION // 2
        assert told(client, used)


def test_bump_revision_0_keeps_the_revision(snapshot, tmp_path):
    restore_snapshot(snapshot, Target(data_dir=tmp_path / "data"), bump_revision=0)
    with serving(tmp_path / "data") as client:
        assert (client.put("k", "").revision, client.history("k").restores) == (SAVED + 1, [])
