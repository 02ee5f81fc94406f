"""The manual's moves, with its own commands: an etcd with --wal-dir, a held lock and a watcher."""

import json
import re
import shlex
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, Server, newest_etcd, wait_until
from tests.harness.server import ServerError
from tests.integration.cluster.cluster import clustered
from tests.integration.docs.samples import ROOT
from tests.integration.migration.answers import ctl
from tests.integration.migration.etcd_cluster import etcd_cluster
from tests.integration.migration.load import revision_of, visible
from tests.integration.migration.moving import TTL, Move, moving
from tests.integration.migration.restoring import etcdutl

pytestmark = pytest.mark.etcd

ETCD = newest_etcd()[1]
GUIDE = ROOT / "docs" / "migrating.md"
DETAILS = ROOT / "docs" / "reference" / "migrating-details.md"


def command(page: Path, part: str, places: dict[str, object]) -> list[str]:
    """The arguments of the page's command that contains `part`, with our paths and addresses."""
    lines = page.read_text().replace("\\\n", "").splitlines()
    (line,) = (each for each in lines if each.startswith("    ") and part in each)
    examples = "|".join(map(re.escape, places))
    return shlex.split(re.sub(examples, lambda found: str(places[found[0]]), line))[1:]


def peer(server: Server) -> str:
    return f"127.0.0.1:{server.peer_port}"


def as_n1(server: Server, *flags: str) -> None:
    """Give a server the name of the manual's member, and further flags."""
    server.flags = ("--name=n1", f"--initial-cluster=n1=http://{peer(server)}", *flags)


def start_etcd_anew(etcd: Server) -> Path:
    """Start it as the manual's member with a --wal-dir; returns that directory."""
    etcd.kill()
    etcd.data = etcd.home / "etcd"
    wal = etcd.home / "etcd-wal"
    as_n1(etcd, f"--wal-dir={wal}")
    etcd.start()
    return wal


def files_in(directory: Path) -> dict[Path, tuple[int, int]]:
    return {each: (each.stat().st_size, each.stat().st_mtime_ns) for each in directory.rglob("*")}


def refusal_of(server: Server) -> str:
    with pytest.raises(ServerError):
        server.start()
    return json.loads(server.log_text().splitlines()[-1])["error"]


def convert(server: Server, etcd_wal: Path, *flags: str) -> None:
    """Step 2 of the offline migration; `server` is a pykvd on the new directory afterwards."""
    new = server.home / "pykvd"
    places = {"/var/lib/etcd": server.data, "/var/lib/pykvd": new, "n1.example:2380": peer(server)}
    ctl(*command(GUIDE, "--from-data-dir", places), f"--from-wal-dir={etcd_wal}", *flags)
    server.kind = PYKVD
    server.data = new


def restore_for_etcd(pykvd: Server, etcd: Server) -> None:
    """The commands of "Back to etcd"; `etcd` has the flags for the new directories afterwards."""
    data = etcd.home / "etcd-back"
    wal = f"--wal-dir={etcd.home / 'etcd-back-wal'}"
    places = {
        "backup.db": etcd.home / "backup.db",
        "/var/lib/etcd-back": data,
        "n1.example:2380": peer(etcd),
    }
    ctl(*command(GUIDE, "--format etcd", places), server=pykvd)
    etcdutl(ETCD, *command(GUIDE, "etcdutl snapshot restore", places), wal)
    etcd.data = data
    as_n1(etcd, wal)


def values_seen(watch, count: int) -> list[bytes]:
    return [watch.get(60).value for _ in range(count)]


def test_a_watch_and_a_lock_survive_an_offline_migration_to_pykvd_and_back(tmp_path: Path) -> None:
    server = Server(ETCD, tmp_path)
    with ExitStack() as stack:
        stack.callback(server.kill)
        etcd_wal = start_etcd_anew(server)
        client = stack.enter_context(Client(server.endpoint, timeout=60))
        lock = stack.enter_context(client.lock("job", ttl=600))
        watch = stack.enter_context(client.watch("key", patience=None))
        client.put("key", "in etcd")
        held = client.range("job", prefix=True).kvs

        server.kill()  # SIGTERM would take 7 s, for the watch
        wal = f"--wal-dir={tmp_path / 'pykvd-wal'}"
        convert(server, etcd_wal, wal)
        as_n1(server, wal)
        server.start()
        client.put("key", "in pykvd")
        assert values_seen(watch, 2) == [b"in etcd", b"in pykvd"]
        assert client.range("job", prefix=True).kvs == held

        restore_for_etcd(server, server)
        server.stop()
        server.kind = ETCD
        server.start()
        client.put("key", "back")
        assert values_seen(watch, 1) == [b"back"]
        assert client.range("job", prefix=True).kvs == held
        assert not lock.lease.lost.is_set()


def test_members_converted_separately_from_one_etcd_directory_form_a_cluster(
    tmp_path: Path,
) -> None:
    etcd = Server(ETCD, tmp_path)
    with clustered() as cluster, ExitStack() as stack:
        stack.callback(etcd.kill)
        etcd_wal = start_etcd_anew(etcd)
        with Client(etcd.endpoint, timeout=60) as client:
            client.put("lock", "holder", lease=client.lease(600))
            client.auth.add_user("ann", "secret")
            revision = revision_of(client)
            expected = visible(client, revision)
        etcd.kill()  # the last changes may be only in its WAL
        for member in cluster:
            ctl(
                *("snapshot", "restore", f"--from-data-dir={etcd.data}"),
                *(f"--from-wal-dir={etcd_wal}", f"--data-dir={member.data}"),
                *(f"--name={member.name}", f"--initial-advertise-peer-urls={member.peer_url}"),
                f"--initial-cluster={cluster.initial_cluster()}",
            )
        cluster.start()
        for member in cluster:
            with Client(member.endpoint, timeout=60) as client:
                assert visible(client, revision) == expected
                assert client.auth.users() == ["ann"]


def test_members_converted_each_from_its_own_etcd_directory_form_a_cluster(tmp_path: Path) -> None:
    """Each member of etcd 3.4 has another hash of the same password."""
    with etcd_cluster(tmp_path, ["--bcrypt-cost=4"]) as etcd:
        etcd.leader().client.auth.add_user("ann", "secret")
        etcd.settle()
    with clustered() as cluster:
        for member, source in zip(cluster, etcd.members, strict=True):
            ctl(
                *("snapshot", "restore", f"--from-data-dir={source.data}"),
                *(f"--data-dir={member.data}", f"--name={member.name}"),
                f"--initial-advertise-peer-urls={member.peer_url}",
                f"--initial-cluster={cluster.initial_cluster()}",
            )
        cluster.start()
        for member in cluster:
            with Client(member.endpoint, timeout=60) as client:
                assert client.auth.users() == ["ann"]
                client.put(member.name, "value")


def test_starting_pykvd_with_etcds_old_wal_dir_or_an_empty_wal_dir_fails_with_advice(
    tmp_path: Path,
) -> None:
    server = Server(ETCD, tmp_path)
    try:
        etcd_wal = start_etcd_anew(server)
        ctl("put", "key", "value", server=server)
        server.stop()
        before = files_in(etcd_wal)
        server.kind = PYKVD
        assert refusal_of(server).endswith("and without --wal-dir")

        etcd_data = server.data
        server.data = tmp_path / "empty"
        assert "holds the log of etcd, which stays as it is; name a" in refusal_of(server)

        server.data = etcd_data
        convert(server, etcd_wal)
        assert "holds the log of etcd, which stays as it is; start without" in refusal_of(server)
        check = ("verify", f"--data-dir={server.data}", f"--wal-dir={etcd_wal}")
        assert "holds the log of etcd" in ctl(*check, fails=True)
        assert files_in(etcd_wal) == before

        inside = server.data / "member" / "wal"
        new = tmp_path / "new-wal"
        new.mkdir()
        as_n1(server, f"--wal-dir={new}")
        assert f"move the files in {inside} to an empty directory" in refusal_of(server)
        for file in inside.iterdir():
            file.rename(new / file.name)
        server.start()
        assert ctl("get", "key", server=server) == "key\nvalue\n"
    finally:
        server.kill()


def hold_lock(client: Client):
    """The lease of a lock, renewed until `let_go`: its holder can move to other endpoints."""
    lease = client.lease(TTL)
    lease.keep_alive()
    client.put("lock", "holder", lease=lease)
    return lease


def test_a_live_migration_to_a_growing_pykvd_cluster_keeps_locks_and_watch_history() -> None:
    with moving(ETCD, PYKVD) as move, ExitStack() as stack:
        start_etcd_anew(move.source)
        first = move.destination
        lease = hold_lock(move.old)
        watch = stack.enter_context(move.old.watch("key"))
        places = {
            "n1.example:2379": first.endpoint,
            "etcd.example:2379": move.source.endpoint,
            "/var/lib/pykvd": first.data,
            "n1.example:2380": peer(first),
        }
        move.spawn_words(command(GUIDE, "migrate-from etcd.example", places), {})
        as_n1(first)
        move.start_destination()
        move.wait_for("level at")

        second = Server(PYKVD, first.home / "n2")
        second.home.mkdir()
        stack.callback(second.kill)
        members = f"--initial-cluster=n1=http://{peer(first)},n2=http://{peer(second)}"
        second.flags = ("--name=n2", members, "--initial-cluster-state=existing")
        with pytest.warns(RuntimeWarning, match="until the new member runs"):
            move.new.cluster.add([f"http://{peer(second)}"])
        second.start()

        move.old.put("key", "seen")
        seen = watch.get(60)
        move.old.put("key", "not seen yet")
        assert move.interrupt() == 130, move.printed
        move.assert_identical()

        moved = stack.enter_context(Client(second.endpoint, timeout=60))
        lease.let_go()
        moved.existing_lease(lease.id).keep_alive()
        wait_until(lambda: not move.old.get("lock"), "the lock to expire in etcd", pause=0.1)
        assert move.run("--finish") == 1
        assert "the migration to this cluster has ended" in move.printed
        assert moved.get("lock")
        moved.put("key", "in pykvd")
        with moved.watch("key", start_revision=seen.revision + 1) as resumed:
            assert values_seen(resumed, 2) == [b"not seen yet", b"in pykvd"]


def follow_back(move: Move) -> None:
    """Steps 2 and 3 of the live move back."""
    places = {
        "etcd.example:2379": move.destination.endpoint,
        "pykvd.example:2379": move.source.endpoint,
    }
    move.spawn_words(command(DETAILS, "migrate-from pykvd.example", places), {})
    move.start_destination()
    move.wait_for("level at")


def test_a_paused_live_migration_back_to_etcd_keeps_locks_and_watch_history() -> None:
    with moving(PYKVD, ETCD) as move, move.old.watch("key") as watch:
        lease = hold_lock(move.old)
        restore_for_etcd(move.source, move.destination)
        follow_back(move)
        move.destination.stop()
        move.old.put("key", "seen")
        seen = watch.get(60)
        assert move.interrupt() == 130, move.printed

        follow_back(move)
        move.old.put("key", "not seen yet")
        assert move.interrupt() == 130, move.printed
        move.new.existing_lease(lease.id).keep_alive()
        move.assert_identical()
        lease.let_go()
        assert move.new.get("lock")
        move.new.put("key", "in etcd")
        with move.new.watch("key", start_revision=seen.revision + 1) as resumed:
            assert values_seen(resumed, 2) == [b"not seen yet", b"in etcd"]


def test_a_lease_migrated_back_to_etcd_lasts_at_least_the_ttl_of_its_last_renewal() -> None:
    with moving(PYKVD, ETCD) as move:
        lease = move.old.lease(600)
        wait_until(lambda: lease.info().ttl <= 597, "time to pass", pause=0.1)
        move.source.stop()  # which records the remaining time
        move.source.start()
        restore_for_etcd(move.source, move.destination)
        follow_back(move)
        copy = move.new.existing_lease(lease.id)
        wait_until(lambda: copy.info().ttl <= 596, "time to pass", pause=0.1)
        promised = time.monotonic() + lease.refresh()
        assert move.interrupt() == 130, move.printed
        left = copy.info().ttl + 1  # it is rounded down
        assert time.monotonic() + left >= promised
