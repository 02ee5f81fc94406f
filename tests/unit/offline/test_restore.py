"""A snapshot becomes a member of a new cluster: what is kept, what is new, what is refused."""

import re
from pathlib import Path

import pytest

import pykvd
from pykvd.common.formats import BUMP_REVISION
from pykvd.offline.restore import RestoreError, Target, UsageError, restore, snapshot_status
from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.raft import ConfState
from pykvd.store.datadir.founding import BOOTSTRAP_ENTRY, Bootstrap
from pykvd.store.mvcc.errors import CompactedError
from pykvd.store.wal import Wal
from tests.unit.offline.conftest import ALARM_ENTRY, LEASE_ENTRY, RECORDS, REVISION, Old
from tests.unit.offline.restored import closed, opened, tables, target


def test_restore_keeps_the_snapshots_keys_leases_and_alarms(old: Old, tmp_path: Path) -> None:
    restore(old.file, target(tmp_path), bump_revision=0)
    kept = tables(tmp_path / "m1")
    assert kept["kv"] == [(number.to_bytes(12, "big"), framed) for number, framed in RECORDS]
    assert kept["lease"] == [LEASE_ENTRY]
    assert kept["alarm"] == [ALARM_ENTRY]
    assert kept["removed"] == []


def test_members_restored_from_one_snapshot_start_with_the_same_membership_and_revision(
    old: Old, tmp_path: Path
) -> None:
    foundings = [restore(old.file, target(tmp_path, name)) for name in ("m1", "m2", "m3")]
    assert foundings[0].members == foundings[1].members == foundings[2].members
    assert len({bootstrap.identity.cluster_id for bootstrap in foundings}) == 1
    assert {bootstrap.identity.member_id for bootstrap in foundings} == {
        member.id for member in foundings[0].members
    }
    for name, bootstrap in zip(("m1", "m2", "m3"), foundings, strict=True):
        storage = opened(target(tmp_path, name))
        try:
            assert storage.identity == bootstrap.identity
            assert storage.applied == BOOTSTRAP_ENTRY == (storage.hard_state.commit, 1)
            voters = tuple(sorted(member.id for member in bootstrap.members))
            assert storage.conf_state == ConfState(voters=voters)
            assert storage.store.revision == REVISION + BUMP_REVISION
            assert not storage.fresh
        finally:
            closed(storage)


def test_restore_computes_the_same_member_and_cluster_ids_as_etcd(old: Old, tmp_path: Path) -> None:
    bootstrap = restore(old.file, Target(data_dir=tmp_path / "default.etcd"))
    assert f"{bootstrap.identity.member_id:x}" == "8e9e05c52164694d"
    assert f"{bootstrap.identity.cluster_id:x}" == "cdf818194e3a8c32"


def test_another_cluster_token_gives_other_cluster_and_member_ids(old: Old, tmp_path: Path) -> None:
    ours = restore(old.file, target(tmp_path))
    other = restore(old.file, target(tmp_path, data_dir=tmp_path / "x", initial_cluster_token="y"))
    assert ours.identity.cluster_id != other.identity.cluster_id
    assert ours.identity.member_id != other.identity.member_id


def test_restore_can_bump_the_revision_and_mark_older_revisions_compacted(
    old: Old, tmp_path: Path
) -> None:
    bump = {"bump_revision": 1000, "mark_compacted": True}
    restore(old.file, target(tmp_path), **bump)  # type: ignore[arg-type]  # one dict
    storage = opened(target(tmp_path))
    try:
        store = storage.store
        assert store.revision == store.compact_revision == REVISION + 1000
        with pytest.raises(CompactedError):
            store.check_revision(REVISION)
        found = store.range(RangeRequest(key=b"\0", range_end=b"\0"))
        assert found.kvs == [RECORDS[3][1], RECORDS[1][1]]
        assert store.begin() == REVISION + 1001
    finally:
        closed(storage)


def test_restoring_twice_with_bump_revision_adds_up_both_bumps(old: Old, tmp_path: Path) -> None:
    restore(old.file, target(tmp_path), bump_revision=10, mark_compacted=True)
    data = tmp_path / "m1" / "member" / "db" / "1" / "data.mdb"
    assert snapshot_status(data).revision == REVISION + 10
    again = target(tmp_path, data_dir=tmp_path / "again")
    restore(data, again, skip_hash_check=True, bump_revision=10, mark_compacted=True)
    assert snapshot_status(tmp_path / "again/member/db/1/data.mdb").revision == REVISION + 20


@pytest.mark.parametrize(("bump", "mark"), [(3, False), (0, True)])
def test_mark_compacted_needs_a_bump_and_a_bump_without_room_for_a_gap_needs_it(
    old: Old, tmp_path: Path, bump: int, mark: bool
) -> None:
    with pytest.raises(UsageError, match=r"^--mark-compacted required if --revision-bump > 0$"):
        restore(old.file, target(tmp_path), bump_revision=bump, mark_compacted=mark)


def test_a_revision_bump_that_would_overflow_is_refused(old: Old, tmp_path: Path) -> None:
    with pytest.raises(UsageError):
        restore(old.file, target(tmp_path), bump_revision=2**63 - 1, mark_compacted=True)
    assert list(tmp_path.iterdir()) == []


def test_the_wal_can_be_restored_outside_the_data_directory(old: Old, tmp_path: Path) -> None:
    apart = target(tmp_path, wal_dir=tmp_path / "logs" / "m1")
    restore(old.file, apart)
    assert Wal.exists(tmp_path / "logs" / "m1")
    assert not (tmp_path / "m1" / "member" / "wal").exists()
    closed(opened(apart))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["logs", "m1"]


@pytest.mark.parametrize("place", ["m1/wal", "m1/member/log"])
def test_the_wal_can_be_restored_to_a_custom_place_inside_the_data_directory(
    old: Old, tmp_path: Path, place: str
) -> None:
    inside = target(tmp_path, wal_dir=tmp_path / place)
    restore(old.file, inside)
    closed(opened(inside))
    assert [path.name for path in tmp_path.iterdir()] == ["m1"]


def test_restore_into_an_existing_empty_directory_succeeds(old: Old, tmp_path: Path) -> None:
    (tmp_path / "m1").mkdir()
    restore(old.file, target(tmp_path))
    assert [path.name for path in (tmp_path / "m1").iterdir()] == ["member"]


def test_restore_creates_missing_parents_of_the_data_directory(old: Old, tmp_path: Path) -> None:
    restore(old.file, target(tmp_path, data_dir=tmp_path / "a" / "b" / "c"))
    assert [path.name for path in tmp_path.iterdir()] == ["a"]
    assert (tmp_path / "a" / "b" / "c" / "member" / "db").is_dir()


def test_restore_into_a_non_empty_directory_is_refused_and_changes_nothing(
    old: Old, tmp_path: Path
) -> None:
    (tmp_path / "m1").mkdir()
    (tmp_path / "m1" / "precious").touch()
    text = f'data-dir "{tmp_path / "m1"}" not empty or could not be read'
    with pytest.raises(RestoreError, match=re.escape(text)):
        restore(old.file, target(tmp_path))
    assert [path.name for path in (tmp_path / "m1").iterdir()] == ["precious"]


def test_restore_is_refused_if_the_wal_directory_already_exists(old: Old, tmp_path: Path) -> None:
    (tmp_path / "wal").mkdir()
    with pytest.raises(RestoreError, match=re.escape(f'wal-dir "{tmp_path / "wal"}" exists')):
        restore(old.file, target(tmp_path, wal_dir=tmp_path / "wal"))
    assert [path.name for path in tmp_path.iterdir()] == ["wal"]


def test_a_restore_that_fails_at_its_last_step_removes_its_partial_output(
    old: Old, tmp_path: Path
) -> None:
    apart = target(tmp_path, wal_dir=tmp_path / "wal")

    def interfere(message: str, **_: object) -> None:
        if message == "added member":
            # What would be there if someone else restored to the same place meanwhile.
            (tmp_path / "m1" / "member" / "db").mkdir(parents=True, exist_ok=True)

    with pytest.raises(OSError, match="not empty"):
        restore(old.file, apart, report=interfere)
    assert [path.name for path in tmp_path.iterdir()] == ["m1"]
    assert list((tmp_path / "m1").iterdir()) == [tmp_path / "m1" / "member"]


CLUSTER_TEXTS = [
    ({"name": "other"}, 'couldn\'t find local name "other" in the initial cluster configuration'),
    (
        {"initial_advertise_peer_urls": "http://h9:2380"},
        (
            "--initial-cluster has m1=http://h1:2380 but missing from "
            "--initial-advertise-peer-urls=http://h9:2380 "
            '(resolved urls: "http://h9:2380" != "http://h1:2380")'
        ),
    ),
    (
        {"initial_advertise_peer_urls": "http://h1:2380,http://h9:2380"},
        (
            "--initial-advertise-peer-urls has http://h9:2380 but missing from "
            "--initial-cluster=m1=http://h1:2380,m1=http://h9:2380"
        ),
    ),
    (
        {"initial_cluster": "m1=http://h1:2380,m1=http://h8:2380"},
        (
            "--initial-cluster has m1=http://h8:2380 but missing from "
            "--initial-advertise-peer-urls=http://h1:2380 "
            '(len(["http://h1:2380"]) != len(["http://h1:2380" "http://h8:2380"]))'
        ),
    ),
    (
        {"initial_cluster": "m1=http://h1:2380,m2=http://h1:2380"},
        "initial cluster m1=http://h1:2380,m2=http://h1:2380 has duplicate url",
    ),
    (
        {"initial_cluster": "m1=ftp://h1:1"},
        "URL scheme must be http, https, unix, or unixs: ftp://h1:1",
    ),
]


@pytest.mark.parametrize(("changes", "text"), CLUSTER_TEXTS)
def test_an_invalid_cluster_configuration_is_refused_and_nothing_is_written(
    old: Old, tmp_path: Path, changes: dict[str, str], text: str
) -> None:
    with pytest.raises(RestoreError, match=f"^{re.escape(text)}$"):
        restore(old.file, target(tmp_path, **changes))
    assert list(tmp_path.iterdir()) == []


def test_a_data_file_without_a_digest_needs_skip_hash_check(old: Old, tmp_path: Path) -> None:
    bare = tmp_path / "copied.db"
    bare.write_bytes(old.data)
    with pytest.raises(RestoreError, match=r"^snapshot missing hash but --skip-hash-check=false$"):
        restore(bare, target(tmp_path))
    restore(bare, target(tmp_path), skip_hash_check=True)
    assert tables(tmp_path / "m1")["lease"] == [LEASE_ENTRY]


def test_skip_hash_check_accepts_a_snapshot_with_a_wrong_digest(old: Old, tmp_path: Path) -> None:
    wrong = tmp_path / "wrong.db"
    wrong.write_bytes(old.data + bytes(32))
    with pytest.raises(RestoreError, match=r"^expected sha256"):
        restore(wrong, target(tmp_path))
    assert isinstance(restore(wrong, target(tmp_path), skip_hash_check=True), Bootstrap)


@pytest.mark.parametrize("content", [b"", b"garbage"])
def test_a_file_too_short_for_a_digest_is_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "bad.db").write_bytes(content)
    with pytest.raises(RestoreError, match=r"^seek .*bad.db: invalid argument$"):
        restore(tmp_path / "bad.db", target(tmp_path))


def test_restoring_a_missing_file_fails_with_its_name(tmp_path: Path) -> None:
    with pytest.raises(RestoreError, match=r"^open .*nosuch.db: no such file or directory$"):
        restore(tmp_path / "nosuch.db", target(tmp_path))


def test_restoring_with_the_old_urls_and_token_gives_all_members_one_new_cluster_id(
    old: Old, tmp_path: Path
) -> None:
    before = restore(old.file, target(tmp_path / "old")).identity.cluster_id
    store = tmp_path / "old/m1/member/db/1/data.mdb"
    made = [restore(store, target(tmp_path, name), skip_hash_check=True) for name in ("m1", "m2")]
    assert made[0].identity.cluster_id == made[1].identity.cluster_id != before


def test_restore_keeps_all_history_that_was_not_compacted(tmp_path: Path) -> None:
    with pykvd.serve(port=None) as server, server.client() as client:
        revisions = [client.put("k", value).revision for value in "abcd"]
        client.compact(revisions[1])
        (tmp_path / "db").write_bytes(b"".join(client.maintenance.snapshot()))
    restore(tmp_path / "db", Target(data_dir=tmp_path / "new"))
    with pykvd.serve(data_dir=tmp_path / "new", port=None) as server, server.client() as client:
        assert [client.get("k", revision=each).value for each in revisions[1:]] == [
            b"b",
            b"c",
            b"d",
        ]


def test_restore_with_replace_is_refused_if_the_directory_has_no_member_data(
    tmp_path: Path,
) -> None:
    (tmp_path / "notes").touch()
    with pytest.raises(RestoreError, match="no member to replace: name a new directory"):
        restore(tmp_path / "notes", Target(data_dir=tmp_path, replaces=True))
