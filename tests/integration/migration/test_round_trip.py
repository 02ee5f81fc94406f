"""From a real etcd to pykvd and back again: nothing that a client can see changes."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from pykvd.client import Client
from pykvd.store.etcdfiles.bolt.reader import open_map, open_root
from tests.harness import ETCD, PYKVD, Server
from tests.integration.migration.answers import answers, ctl
from tests.integration.migration.filled import COMPACTED, ROOT, fill
from tests.integration.pykvctl.runner import run_cli

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, dict[str, object], int]]:
    """A snapshot of an etcd, what that answered, and its newest revision."""
    folder = tmp_path_factory.mktemp("etcd")
    server = Server(ETCD, folder)
    try:
        server.start()
        newest = fill(server)
        user, _, password = ROOT.partition(":")
        with Client(server.endpoint, user=user, password=password) as client:
            client.maintenance.arm(0x1234, "NOSPACE")
        ctl("--user", ROOT, "snapshot", "save", folder / "backup.db", server=server)
        yield folder / "backup.db", answers(server, range(COMPACTED, newest + 1), ROOT), newest
    finally:
        server.kill()


def test_a_snapshot_moved_from_etcd_to_pykvd_and_back_gives_the_same_responses(
    etcd: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    file, expected, newest = etcd
    revisions = range(COMPACTED, newest + 1)
    # It would lift the alarm of the unknown member after a second.
    ours = Server(PYKVD, tmp_path / "ours", ["--auto-disarm=false"])
    ours.home.mkdir()
    ctl("snapshot", "restore", file, "--data-dir", ours.data)
    back = tmp_path / "back.db"
    try:
        ours.start()
        assert answers(ours, revisions, ROOT) == expected
        ctl("--user", ROOT, "snapshot", "save", back, "--format=etcd", server=ours)
    finally:
        ours.kill()
    theirs = Server(ETCD, tmp_path / "theirs")
    theirs.home.mkdir()
    command = ["etcdctl", "snapshot", "restore", back, "--data-dir", theirs.data]
    subprocess.run(command, check=True, env={"ETCDCTL_API": "3"}, capture_output=True)
    try:
        theirs.start()
        assert answers(theirs, revisions, ROOT) == expected
    finally:
        theirs.kill()


def test_converting_a_snapshot_to_etcds_format_and_back_keeps_its_status(
    etcd: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    file, _, _ = etcd
    ours, theirs, again = (tmp_path / name for name in ("ours.db", "theirs.db", "again.db"))
    assert ctl("snapshot", "convert", file, ours) == f"Snapshot of pykvd saved at {ours}\n"
    assert ctl("snapshot", "convert", ours, theirs) == f"Snapshot of etcd saved at {theirs}\n"
    ctl("snapshot", "convert", theirs, again)
    assert ctl("snapshot", "status", again) == ctl("snapshot", "status", ours)
    assert ctl("snapshot", "convert", file, ours, fails=True) == f"Error: {ours} exists"


def test_a_damaged_snapshot_is_reported_with_its_page_and_leaves_no_output(
    etcd: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    file, _, _ = etcd
    content = bytearray(file.read_bytes()[:-32])
    data = open_map(file)
    buckets = dict(open_root(data).buckets())
    data.close()
    page = buckets[b"key"].root
    # Either the size of a key or the page of a child, whichever the root has there.
    content[page * 4096 + 16 + 11] = 0xFF
    damaged = tmp_path / "damaged.db"
    damaged.write_bytes(content)
    words = ("snapshot", "restore", damaged, "--skip-hash-check", f"--data-dir={tmp_path / 'new'}")
    out, err, status = run_cli([str(word) for word in words], {})
    assert (out, status) == (b"", 1)
    told, way_out = err.decode().splitlines()[-2:]
    assert re.fullmatch(rf"Error: {damaged} is corrupt: page \d+: .+", told)
    assert way_out.startswith("way out: ")
    for command in ("status", "verify", "hashkv"):
        assert run_cli(["snapshot", command, str(damaged)], {})[2] == 1
    assert list(tmp_path.iterdir()) == [damaged]


def test_restoring_an_etcd_snapshot_can_bump_and_compact_the_revision(
    etcd: tuple[Path, dict[str, object], int], tmp_path: Path
) -> None:
    file, _, newest = etcd
    bump = ("--bump-revision=1000", "--mark-compacted")
    ctl("snapshot", "restore", file, f"--data-dir={tmp_path / 'new'}", *bump)
    store = tmp_path / "new" / "member" / "db" / "1" / "data.mdb"
    assert ctl("hashkv", store).split(", ")[1:] == [f"{newest + 1000}", f"{newest + 1000}\n"]
    # etcd's own tools take a store whose newest revision is a compacted one.
    ctl("snapshot", "convert", store, tmp_path / "back.db")
    assert ctl("hashkv", tmp_path / "back.db") == ctl("hashkv", store)
