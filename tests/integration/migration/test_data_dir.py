"""Data directories of etcd: what the log holds beyond the database is not lost."""

import json
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pykvd.offline.store_import import index_of
from pykvd.pb.etcd_files_pb2 import HardState, Snapshot
from pykvd.store.etcdfiles.database import EtcdDatabase
from pykvd.store.etcdfiles.log import read_tail
from tests.harness import ETCD, PYKVD, Server
from tests.integration.migration.answers import answers, ctl
from tests.integration.migration.filled import COMPACTED, ROOT, fill
from tests.integration.migration.logs import write_log

#: Changes that only the log has.
LATE = 5


def index_in(data: Path) -> int:
    """The entry that the database in a data directory is at."""
    database = EtcdDatabase(data / "member" / "snap" / "db")
    try:
        return index_of(database)
    finally:
        database.close()


@pytest.fixture(scope="module")
def killed(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[Path, dict[str, object], int]]:
    """A directory whose database is far behind its log, what its etcd answered, its revision."""
    server = Server(ETCD, tmp_path_factory.mktemp("killed"), ["--backend-batch-interval=1h"])
    try:
        server.start()
        newest = fill(server) + LATE
        # Changes of users write the database; these stay in the log alone.
        for number in range(LATE - 1):
            ctl("--user", ROOT, "put", f"late/{number}", "v", server=server)
        ctl("--user", ROOT, "del", "late/0", server=server)
        told = answers(server, range(COMPACTED, newest + 1), ROOT)
        server.kill()
        assert len(read_tail(server.data / "member" / "wal", index_in(server.data)).entries) >= LATE
        yield server.data, told, newest
    finally:
        server.kill()


@pytest.mark.etcd
def test_the_data_directory_of_a_killed_etcd_converts_without_loss(
    killed: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    data, told, newest = killed
    server = Server(PYKVD, tmp_path)
    ctl("snapshot", "restore", "--from-data-dir", data, "--data-dir", server.data)
    try:
        server.start()
        assert answers(server, range(COMPACTED, newest + 1), ROOT) == told
    finally:
        server.kill()


@pytest.mark.etcd
def test_an_etcd_killed_before_installing_a_received_snapshot_converts_without_loss(
    killed: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    data, told, _ = killed
    ahead = Server(ETCD, tmp_path)
    shutil.copytree(data, ahead.data)
    try:
        ahead.start()
        ahead.stop()
    finally:
        ahead.kill()
    index = index_in(ahead.data)
    assert index > index_in(data)
    # What is there when another member's snapshot was received, but the database not yet replaced.
    snap, wal = ahead.data / "member" / "snap", ahead.data / "member" / "wal"
    log = read_tail(wal, 0).entries
    shutil.rmtree(wal)
    write_log(wal, [(0, [*log[:4], Snapshot(index=index), HardState(commit=index), *log[index:]])])
    received = tmp_path / "received.db"
    (snap / "db").rename(received)
    shutil.copy(data / "member" / "snap" / "db", snap / "db")
    words = ("snapshot", "restore", f"--from-data-dir={ahead.data}", f"--data-dir={tmp_path / 'x'}")
    assert ctl(*words, fails=True).endswith(f"{index:016x}.snap.db is missing")
    assert not (tmp_path / "x").exists()
    received.rename(snap / f"{index:016x}.snap.db")
    # This directory lacks the .snap file that would have come with the snapshot.
    ctl(*words, "--skip-v2")
    file = tmp_path / "x" / "member" / "db" / "1" / "data.mdb"
    assert ctl("hashkv", file).split(",")[0] == str(told["hash"])


@pytest.mark.etcd
def test_converting_the_data_directory_of_a_running_etcd_is_refused(tmp_path: Path) -> None:
    server = Server(ETCD, tmp_path)
    try:
        server.start()
        words = (
            "snapshot",
            "restore",
            f"--from-data-dir={server.data}",
            f"--data-dir={tmp_path / 'x'}",
        )
        assert "is in use by a running etcd: stop it" in ctl(*words, fails=True)
    finally:
        server.kill()


def test_converting_a_directory_that_is_not_etcds_is_refused_with_the_reason(
    tmp_path: Path,
) -> None:
    (tmp_path / "member" / "db").mkdir(parents=True)
    words = ("snapshot", "restore", f"--from-data-dir={tmp_path}", f"--data-dir={tmp_path / 'x'}")
    assert ctl(*words, fails=True).endswith(
        "is a data directory of pykvd: a server can start on it"
    )
    (tmp_path / "member" / "db").rmdir()
    assert ctl(*words, fails=True).endswith(
        "is not a data directory of etcd: it has no member/snap/db"
    )
    assert not (tmp_path / "x").exists()


@pytest.mark.etcd
def test_a_server_started_on_etcds_data_directory_says_how_to_convert_it(
    killed: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    data = Path(shutil.copytree(killed[0], tmp_path / "data"))
    before = sorted(data.rglob("*"))
    command = [sys.executable, "-m", "pykvd", f"--data-dir={data}"]
    addresses = [f"--listen-{kind}-urls=http://127.0.0.1:0" for kind in ("client", "peer")]
    done = subprocess.run(
        [*command, *addresses, "--advertise-client-urls=http://127.0.0.1:1"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    told = json.loads(done.stderr.splitlines()[-1])["error"]
    assert told.startswith(f"{data} is a data directory of etcd at revision ")
    assert sorted(data.rglob("*")) == before
    ctl(*shlex.split(told.split("`")[1])[1:])
    assert (tmp_path / "data-pykvd" / "member" / "db").is_dir()
