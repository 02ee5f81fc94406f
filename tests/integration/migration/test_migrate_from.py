"""migrate-from: a cluster moves while it is written to, and every revision stays what it was."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness import ETCD, PYKVD, Server
from tests.harness.wait import wait_until
from tests.integration.migration.answers import answers, ctl, value
from tests.integration.pykvctl.conftest import environment

pytestmark = pytest.mark.etcd


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[tuple[Server, Server]]:
    """An etcd that runs, and a pykvd that does not yet."""
    with ExitStack() as stack:
        both = [Server(kind, tmp_path / kind.name) for kind in (ETCD, PYKVD)]
        for server in both:
            server.home.mkdir()
            stack.callback(server.kill)
        both[0].start()
        yield both[0], both[1]


def change(server: Server, start: int) -> int:
    """Changes of every kind; returns the newest revision."""
    lease = ctl("lease", "grant", "3000", server=server).split()[1]
    ctl("lease", "grant", "4000", server=server)
    for number in range(start, start + 4):
        ctl("put", f"k{number}", "v", f"--lease={lease}", server=server)
    ctl("put", "kept", str(start), server=server)
    ctl("del", f"k{start}", server=server)
    ctl("lease", "revoke", lease, server=server)
    told = ctl("get", "kept", "-w", "fields", server=server)
    return int(told.partition('"Revision" : ')[2].split()[0])


def same(servers: tuple[Server, Server], newest: int) -> bool:
    """Whether both give the same answers, leases included, which are looked at once a second."""
    lists = [
        sorted(value("lease", "list", server=each).get("leases", []), key=str) for each in servers
    ]
    if lists[0] != lists[1]:
        return False
    first, second = (answers(each, range(2, newest + 1)) for each in servers)
    assert first == second
    return True


def test_a_migration_from_etcd_under_write_load_preserves_every_revision(
    servers: tuple[Server, Server], tmp_path: Path
) -> None:
    etcd, ours = servers
    change(etcd, 0)
    words = ["migrate-from", etcd.endpoint, f"--data-dir={ours.data}", "--max-txn-ops=3"]
    told = tmp_path / "told"
    with told.open("wb") as out:
        command = subprocess.Popen(
            [sys.executable, "-m", "pykvctl", *words],
            env=environment(ours),
            stdout=out,
            stderr=subprocess.PIPE,
        )
    try:
        wait_until(lambda: b"start the server" in told.read_bytes(), "the restored directory")
        change(etcd, 10)
        ours.start()
        wait_until(lambda: b"level at revision" in told.read_bytes(), "the first level")
        etcd.kill()
        etcd.start()
        # More changes of one revision than a transaction may have.
        newest = change(etcd, 20)
        ctl("del", "", "--from-key", server=etcd)
        ctl("put", "last", "", server=etcd)
        wait_until(lambda: ctl("get", "last", server=ours) != "", "the last change")
        wait_until(lambda: same(servers, newest + 2), "the same leases")
        # Another writer at the destination takes the revision of the source's next change.
        ctl("put", "foreign", "", server=ours)
        ctl("put", "refused", "", server=etcd)
        assert command.wait(30) == 1
        assert command.stderr is not None
        assert b"another client writes to it" in command.stderr.read().splitlines()[-1]
        assert ctl("get", "refused", server=ours) == ""
    finally:
        command.kill()
        command.communicate()


def test_a_migration_back_to_etcd_preserves_the_keys_and_refuses_another_source(
    servers: tuple[Server, Server], tmp_path: Path
) -> None:
    _, ours = servers
    ours.start()
    change(ours, 0)
    back = tmp_path / "back.db"
    ctl("snapshot", "save", back, "--format=etcd", server=ours)
    theirs = Server(ETCD, tmp_path / "back")
    theirs.home.mkdir()
    restore = ["etcdctl", "snapshot", "restore", back, "--data-dir", theirs.data]
    subprocess.run(restore, check=True, env={"ETCDCTL_API": "3"}, capture_output=True)
    newest = change(ours, 10)
    try:
        # An etcd with leases is refused unless the command has started first.
        words = ["migrate-from", ours.endpoint, "--until-level", f"--endpoints={theirs.endpoint}"]
        with subprocess.Popen(
            [sys.executable, "-m", "pykvctl", *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as command:
            assert any("waiting for the destination" in line for line in command.stdout)
            theirs.start()
            told = command.stdout.read()
        assert (command.returncode, told.splitlines()[-1]) == (0, f"level at revision {newest}")
        first, second = (answers(each, range(2, newest + 1)) for each in (ours, theirs))
        assert {k: v for k, v in first.items() if "lease" not in k} == {
            k: v for k, v in second.items() if "lease" not in k
        }
        # What is no copy is refused before anything is written.
        refused = ctl("migrate-from", servers[0].endpoint, server=theirs, fails=True)
        assert "it is not a copy" in refused
    finally:
        theirs.kill()
