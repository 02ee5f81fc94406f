"""Files of Debian's etcd and of the newest: they, and a member made of them, answer as etcd did."""

from contextlib import closing
from pathlib import Path

import pytest

from pykvd.store.etcdfiles.database import EtcdDatabase
from pykvd.store.etcdfiles.log import read_tail
from pykvd.store.etcdfiles.replay import replay
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.hash import hash_kv
from tests.harness import ETCD, PYKVD, Server, newest_etcd
from tests.integration.migration.answers import ctl, hash_of, value
from tests.integration.migration.samples import (
    CHANGES,
    COMPACTED,
    LISTINGS,
    LIVE_KEYS,
    NEWEST,
    Sample,
    make_sample,
)

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module", params=["debian", "newest"])
def sample(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Sample:
    kind = ETCD if request.param == "debian" else newest_etcd()[1]
    if request.param == "newest" and kind == ETCD:
        pytest.skip("needs an etcd that is newer than Debian's")
    return make_sample(kind, tmp_path_factory.mktemp("sample"))


def test_offline_commands_on_etcd_snapshots_give_the_results_that_etcd_gave(sample: Sample) -> None:
    file = sample.snapshot
    # Before 3.6 the tool tells no version, and counts the rows of all tables as keys.
    status = {"version": ""} | sample.status | {"totalKey": LIVE_KEYS}
    assert value("snapshot", "status", file) == status
    for words in (["hashkv"], ["snapshot", "hashkv"]):
        assert ctl(*words, file) == f"{sample.hash_kv}, {NEWEST}, {COMPACTED}\n"
    for revision, told in sample.keys.items():
        assert value("snapshot", "get", file, f"--rev={revision}") == told
    assert ctl("snapshot", "get", file, "--rev=19", fails=True).endswith("has been compacted")
    assert ctl("snapshot", "verify", file).splitlines()[-1] == f"{file} is sound"


def test_a_member_restored_from_an_etcd_snapshot_responds_as_etcd_did(
    sample: Sample, tmp_path: Path
) -> None:
    server = Server(PYKVD, tmp_path)
    ctl("snapshot", "restore", sample.snapshot, "--data-dir", server.data)
    try:
        server.start()
        for revision, told in sample.keys.items():
            assert value("get", "", "--from-key", f"--rev={revision}", server=server) == told
        assert hash_of(server, NEWEST) == sample.hash_kv
        assert "found 2 leases" in sample.leases
        assert sorted(ctl("lease", "list", server=server).splitlines()) == sample.leases
        assert [ctl(*words, server=server) for words in LISTINGS] == sample.listings
        # The passwords, which only bcrypt knows, go on working.
        ctl("auth", "enable", server=server)
        assert ctl("--user", "alice:alicepw", "get", "app/001", server=server)
        assert "authentication failed" in ctl(
            "--user=alice:x", "get", "app/001", server=server, fails=True
        )
    finally:
        server.kill()


def test_the_directory_of_a_cleanly_stopped_etcd_converts_with_the_same_hash(
    sample: Sample, tmp_path: Path
) -> None:
    ctl("snapshot", "restore", f"--from-data-dir={sample.data}", f"--data-dir={tmp_path / 'new'}")
    store = tmp_path / "new" / "member" / "db" / "1" / "data.mdb"
    assert ctl("hashkv", store) == f"{sample.hash_kv}, {NEWEST}, {COMPACTED}\n"
    assert ctl("snapshot", "verify", store).endswith("is sound\n")


def test_replaying_etcds_whole_wal_reproduces_its_database(sample: Sample, tmp_path: Path) -> None:
    member = sample.data / "member"
    assert replay(tmp_path, read_tail(member / "wal", 1).entries) == CHANGES
    with (
        closing(Environment(tmp_path)) as ours,
        closing(EtcdDatabase(member / "snap" / "db")) as theirs,
    ):
        assert hash_kv(ours, NEWEST, COMPACTED) == hash_kv(theirs, NEWEST, COMPACTED)
        for table in ("lease", "auth", "role", "alarm"):
            assert ours.table(table) == theirs.table(table)
        # 3.4 writes passwords to its log, which each member hashes with a salt of its own.
        assert [k for k, _ in ours.table("user")] == [k for k, _ in theirs.table("user")]
