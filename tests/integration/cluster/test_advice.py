"""What a damaged member says leads to a running one when it is followed word by word."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from pykvd.pb import rpc_pb2
from pykvd.server.forming.advice import SALVAGE
from tests.harness import PYKVD, Client, Server, wait_until
from tests.harness.damage import PAGE, change_in_place, store_file
from tests.harness.methods import PUT, RANGE
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import clustered

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from _pytest.mark import ParameterSet

    from tests.integration.cluster.cluster import Cluster, Member

#: Begins the advice for members without a majority.
LOST = "if the majority is lost"

SHELL = """
pykvctl() { %s -m pykvctl "$@"; }
"""


def flip(path: Path, offset: int) -> None:
    """Damage one byte."""
    content = bytearray(path.read_bytes())
    content[offset] ^= 0x10
    path.write_bytes(content)


def damage_log(member: Path) -> None:
    """In the first record behind the head, which later records prove to have been whole."""
    flip(min((member / "wal").glob("*.wal")), 150)


def lose_log(member: Path) -> None:
    shutil.rmtree(member / "wal")


def lose_store(member: Path) -> None:
    shutil.rmtree(member / "db")


def cut_store(member: Path) -> None:
    (file,) = member.glob("db/*/data.mdb")
    os.truncate(file, file.stat().st_size // 2 - 100)


def damage_page(member: Path) -> None:
    (file,) = member.glob("db/*/data.mdb")
    for page in range(2, file.stat().st_size // PAGE):
        flip(file, page * PAGE)


def zero_log(member: Path) -> None:
    segment = max((member / "wal").glob("*.wal"))
    content = segment.read_bytes().rstrip(b"\0")
    segment.write_bytes(content[:300] + bytes(1 << 20))


def lose_all(member: Path) -> None:
    shutil.rmtree(member)


def rarely(*damages: Callable[[Path], None]) -> list[ParameterSet]:
    """Damages that lead to the same advice as others."""
    return [pytest.param(damage, marks=pytest.mark.long) for damage in damages]


def put(client: Client, key: bytes) -> None:
    client.call(PUT, rpc_pb2.PutRequest(key=key, value=b"v"))


def value(client: Client, key: bytes) -> bytes:
    (kv,) = client.call(RANGE, rpc_pb2.RangeRequest(key=key)).kvs
    return bytes(kv.value)


def complaint(server: Server) -> str:
    """The one line in which a server says why it does not start."""
    assert server.process is not None
    assert server.process.wait(60) == 1
    assert "Traceback" not in server.log_text()
    (line,) = (line for line in server.log() if line["level"] == "fatal")
    return str(line["error"])


def follow(advice: str, changes: dict[str, str]) -> str:
    """Type the commands between backquotes, in order; returns what they print."""
    printed = exports = ""
    for command in re.findall(r"`([^`]+)`", advice):
        if command.startswith("-"):
            continue
        for word, meaning in changes.items():
            command = command.replace(word, meaning)
        if command.startswith("export "):
            exports += f"{command}\n"
        else:
            printed += _type(SHELL % shlex.quote(sys.executable) + exports + command)
    return printed


def _type(script: str) -> str:
    """What a script prints; typed again while the members have not caught up."""
    printed = ""

    def accepted() -> bool:
        nonlocal printed
        done = subprocess.run(["bash", "-ec", script], check=False, capture_output=True, text=True)
        if "unhealthy cluster" in done.stderr:
            return False
        assert done.returncode == 0, done.stderr
        printed = done.stdout
        return True

    wait_until(accepted, "members to be connected for long enough", pause=1)
    return printed


@contextmanager
def single() -> Iterator[Server]:
    with memory_directory() as home:
        spaced = home / "a member's"
        spaced.mkdir()
        server = Server(PYKVD, spaced)
        try:
            yield server
        finally:
            server.kill()


@pytest.mark.parametrize(
    "damage", [damage_log, damage_page, *rarely(lose_log, lose_store, cut_store, zero_log)]
)
def test_a_single_member_with_damaged_files_recovers_by_the_advice_in_its_error(
    damage: Callable[[Path], None],
) -> None:
    with single() as server:
        server.start()
        fill(server)
        server.stop()
        damage(server.data / "member")
        recover(server)


@pytest.mark.parametrize("damage", [lose_log, cut_store])
def test_the_recovery_advice_works_without_removing_the_log_and_data_mount_points(
    damage: Callable[[Path], None],
) -> None:
    """The directories of both disks can be neither renamed nor removed."""
    with single() as server:
        wal = server.home / "wal"
        server.flags = (f"--wal-dir={wal}",)
        server.start()
        fill(server)
        server.stop()
        (server.data / "lost+found").mkdir()
        disks = [path.stat().st_ino for path in (server.data, wal)]
        if damage is lose_log:
            for segment in wal.iterdir():
                segment.unlink()
        else:
            damage(server.data / "member")
        recover(server)
        assert [path.stat().st_ino for path in (server.data, wal)] == disks


def fill(server: Server) -> None:
    """Write keys, and save a backup."""
    with Client(server.endpoint) as client:
        for number in range(30):
            put(client, b"k%d" % number)
        save = f"pykvctl snapshot save {shlex.quote(str(server.home / 'backup.db'))}"
        follow(f"`export ETCDCTL_ENDPOINTS={server.endpoint}`, `{save}`", {})


def recover(server: Server) -> None:
    """Do what a lone member says that does not start."""
    for _ in range(2):
        server.spawn()
        said = complaint(server)
        assert str(server.data) in said
    restore(server, said)


def restore(server: Server, said: str) -> None:
    """Follow the advice of a lone member, and start it."""
    said, _, _ = said.partition(SALVAGE)
    follow(said, {" BACKUP ": f" {shlex.quote(str(server.home / 'backup.db'))} "})
    server.start()
    with Client(server.endpoint) as client:
        assert value(client, b"k29") == b"v"
        put(client, b"on")


@pytest.mark.parametrize("damage", [damage_log, damage_page, lose_all, *rarely(lose_log)])
def test_following_the_advice_of_a_damaged_cluster_member_replaces_it(
    three: Cluster, damage: Callable[[Path], None]
) -> None:
    victim = three.followers()[0]
    helper = three.leader()
    with Client(helper.endpoint) as client:
        for number in range(30):
            put(client, b"k%d" % number)
    three.wait_equal()
    old = victim.id
    victim.kill()
    damage(victim.data / "member")
    states = ("new", "existing") if damage is lose_all else (victim.state,)
    for state in states:
        victim.state = state
        victim.spawn()
        said = complaint(victim)
        assert f"pykvctl member remove {old:x}`" in said
    # A damaged store does not tell how to reach the others.
    assert ("HOST:2379" in said) == (damage is damage_page)
    replace(victim, said, helper)
    assert victim.id != old
    three.wait_equal()


def replace(victim: Member, said: str, helper: Member) -> None:
    """Do what a member of a cluster says that does not start."""
    said, _, _ = said.partition(LOST)
    printed = follow(said, {"HOST:2379": helper.endpoint})
    (cluster,) = re.findall(r'ETCD_INITIAL_CLUSTER="(.*)"', printed)
    victim.initial_cluster, victim.state = cluster, "existing"
    assert "`--initial-cluster-state=existing`" in said
    victim.start()
    with Client(victim.endpoint) as client:
        assert value(client, b"k29") == b"v"


def test_corrupt_single_member_exits_naming_its_newest_backup_and_a_working_salvage_command() -> (
    None
):
    with single() as server:
        server.flags = (f"--backup-to={server.home / 'archive'}",)
        server.start()
        fill(server)
        server.stop()
        change_in_place(store_file(server.data), b"k29\x10\x1f\x18\x1f \x01*\x01v", b"k29\x10\x1e")
        server.spawn()
        said = complaint(server)
        assert "record 31.0 differs from its checksum" in said
        assert re.search(r"the newest backup in .*archive, revision 31 of 2\S+Z: ", said)
        salvaged = server.home / "salvaged.db"
        assert follow(said, {"salvaged.db": shlex.quote(str(salvaged))}).splitlines()[-3:] == [
            'lost: a change of revision 31 is damaged; it reads as key "k29"',
            'lost: key "k29" is left out: its last change is damaged',
            f"Snapshot of 29 keys at revision 31 saved at {salvaged}",
        ]
        server.start()
        with Client(server.endpoint) as client:
            assert value(client, b"k29") == b"v"


def test_a_member_with_an_outdated_data_directory_stops_with_working_advice(three: Cluster) -> None:
    victim = three.followers()[0]
    helper = three.leader()
    victim.stop()
    old = victim.home / "old"
    shutil.copytree(victim.data, old)
    victim.start()
    with Client(helper.endpoint) as client:
        for number in range(30):
            put(client, b"k%d" % number)
    three.wait_equal()
    victim.kill()
    shutil.rmtree(victim.data)
    old.rename(victim.data)
    victim.spawn()
    said = complaint(victim)
    assert "does not fit what the other members have" in said
    assert "HOST:2379" not in said
    replace(victim, said, helper)
    three.wait_equal()


@pytest.mark.parametrize("damage", [lose_log, *rarely(damage_page)])
def test_a_cluster_whose_members_are_all_damaged_recovers_by_their_restore_advice(
    damage: Callable[[Path], None],
) -> None:
    with clustered() as cluster:
        cluster.start()
        first = cluster["n1"]
        fill(first)
        cluster.wait_equal()
        for member in cluster:
            member.stop()
            damage(member.data / "member")
            member.spawn()
        source = ""
        for member in cluster:
            _, found, said = complaint(member).partition(LOST)
            assert found
            own = re.search(r"snapshot restore (\S+) ", said)
            assert own
            source = source or own[1].replace("BACKUP", str(first.home / "backup.db"))
            follow(said, {f" {own[1]} ": f" {source} "})
        cluster.start()
        for member in cluster:
            with Client(member.endpoint) as client:
                assert value(client, b"k29") == b"v"
        cluster.wait_equal()


def test_a_single_member_store_started_with_peers_in_initial_cluster_logs_an_error() -> None:
    with single() as server:
        server.start()
        server.stop()
        others = "--initial-cluster=default=http://127.0.0.1:1,n2=http://127.0.0.1:2"
        server.flags = (others, "--initial-advertise-peer-urls=http://127.0.0.1:1")
        server.start()
        (line,) = (line for line in server.log() if line["level"] == "error")
        assert "a cluster of its own" in line["msg"]
        assert line["msg"].index("member remove") < line["msg"].index("restore")
        assert line["others"] == ["n2"]
