"""Writes with an identity, on real servers: lost answers, kills, restores, forks, and the cost."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import Mock
from urllib.request import ProxyHandler, build_opener

import pytest

import pykvd
from pykvd.client import Client, PermissionDenied, Unavailable, put, version
from pykvd.client.errors import NoSpace
from pykvd.client.transport import CallError
from pykvd.common import clocks
from pykvd.common.etcd.methods import IDENTIFIED, PLAIN
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from tests.harness import PYKVD, running, wait_until
from tests.harness.levels import release_of
from tests.integration.cluster.cluster import clustered
from tests.integration.daemon import processes


class Lossy:
    """A transport that loses the answer to the next write, and then calls `meanwhile`."""

    carries_any_method = True

    def __init__(self, server):
        self.inner, self.meanwhile = server.transport(), None
        self.stream, self.close = self.inner.stream, self.inner.close

    def unary(self, path, *rest):
        answer = self.inner.unary(path, *rest)
        if (path in PLAIN or path in IDENTIFIED) and self.meanwhile:
            meanwhile, self.meanwhile = self.meanwhile, None
            meanwhile()
            raise CallError(Code.UNAVAILABLE, "connection lost")
        return answer


def private(path, **options):
    return pykvd.Config(data_dir=path, listen_client_urls=[], listen_peer_urls=[], **options)


@pytest.fixture
def served(tmp_path):
    with pykvd.serve(private(tmp_path / "served", bcrypt_cost=4)) as made:
        yield made


@pytest.fixture
def lossy(served):
    return Lossy(served)


@pytest.fixture
def db(lossy):
    with Client(transport=lossy, user="root", password="secret", timeout=60) as made:
        yield made


def test_a_write_retried_across_a_restart_gets_its_original_response(served, lossy, db):
    for write in (
        lambda: db.txn().when(version("k") == 0).then(put("k", "1", ttl=600)).commit().succeeded,
        lambda: db.increment("k") == 2,
        lambda: db.put("k", "x" * 1_000_000, prev_kv=True).previous.value == b"2",
        lambda: db.delete("k", prev_kv=True).previous[0].version == 3,
        lambda: db.lease(600, id=7).id == 7,
    ):
        lossy.meanwhile = served.restart
        assert write()
        assert lossy.meanwhile is None
    assert db.leases() == [7]


def test_retried_lease_grant_returns_a_live_lease_if_the_first_attempts_lease_was_revoked(
    lossy, db
):
    def expire():
        request = rpc.LeaseRevokeRequest(ID=db.leases()[0]).SerializeToString()
        lossy.unary("/etcdserverpb.Lease/LeaseRevoke", request, clocks.monotonic() + 60, ())

    lossy.meanwhile = expire
    assert [db.lease(600).id] == db.leases()


def test_retry_of_a_write_whose_response_was_too_large_to_cache_raises_instead_of_reapplying(
    served, lossy, db
):
    for number in range(5):
        db.put(f"k{number}", bytes(1_000_000))
    lossy.meanwhile = lambda: db.put("k0", "later")
    with pytest.raises(Unavailable, match="carried out before") as caught:
        db.delete("k", prefix=True, prev_kv=True)
    assert caught.value.maybe_applied
    assert db.get("k0")


def test_a_write_retried_across_a_restore_raises_maybe_applied_and_new_writes_work(
    served, lossy, db, tmp_path
):
    restored = pykvd.serve(data_dir=tmp_path / "restored")

    def restore():
        (tmp_path / "db").write_bytes(b"".join(db.maintenance.snapshot()))
        done = processes.pykvctl(
            "snapshot", "restore", tmp_path / "db", "--data-dir", tmp_path / "restored"
        )
        assert done.returncode == 0, done.stdout
        restored.start()
        lossy.inner = restored.transport()

    lossy.meanwhile = restore
    try:
        with pytest.raises(Unavailable, match="no longer knows") as caught:
            db.increment("n")
        assert caught.value.maybe_applied
        assert db.increment("n") == 2
    finally:
        restored.close()


def test_a_write_is_not_retried_at_an_endpoint_that_cannot_deduplicate_it(lossy, db, tmp_path):
    with release_of(3), pykvd.serve(private(tmp_path / "held")) as held:
        lossy.meanwhile = lambda: setattr(lossy, "inner", held.transport())
        with pytest.raises(Unavailable) as caught:
            db.increment("n", timeout=2)
        assert caught.value.maybe_applied
        assert db.increment("n", ttl=600) == 1
        assert db.get("n").lease


@pytest.mark.parametrize("as_factory", [False, True])
def test_a_custom_transport_without_opt_in_receives_only_standard_etcd_rpcs(lossy, as_factory):
    lossy.carries_any_method, lossy.unary = False, Mock(wraps=lossy.unary)
    with Client(transport=(lambda *_: lossy) if as_factory else lossy) as db:
        assert db.increment("n", ttl=600) == 1
    assert all(each.args[0].startswith("/etcdserverpb.") for each in lossy.unary.call_args_list)


def test_put_or_increment_with_ttl_costs_one_raft_entry_and_keeps_one_lease_per_key(db):
    before = db.maintenance.status().raft_index
    db.put("plain", "")
    for _ in range(5):
        db.put("session", "", ttl=6000)
        db.increment("n", ttl=6000)
        db.stm(lambda stm: stm.put("s", "", ttl=6000))
    assert db.maintenance.status().raft_index == before + 16
    assert len(db.leases()) == 3


def test_an_increment_needs_read_and_write_permission_and_free_quota(served, db):
    db.auth.add_role("app")
    for kind in ("read", "write", "readwrite"):
        db.auth.grant_permission("app", kind, kind)
    for user in ("root", "app"):
        db.auth.add_user(user, "secret")
        db.auth.grant_role(user, user)
    db.auth.enable()
    db.quotas.set("readwrite", max_bytes=len("readwrite9"))
    with Client(transport=served.transport(), user="app", password="secret") as app:
        for key in ("read", "write"):
            db.put(key, "no number")
            with pytest.raises(PermissionDenied):
                app.increment(key)
        with pytest.raises(NoSpace):
            app.increment("readwrite", 10, ttl=600)
        assert app.increment("readwrite", 9) == 9
    assert not db.leases()


@pytest.mark.parametrize(
    ("method", "fields", "text"),
    [
        ("Put", {"writer": b"short"}, "16 bytes"),
        ("Put", {"leases": [{"TTL": 5}]}, "needs an ID"),
        ("Put", {"leases": [{"ID": 1}] * 2049}, "too many operations"),
        ("Put", {"request": b"\xff"}, "unmarshal"),
        ("Put", {"epoch": 0}, "no longer knows"),
        ("DeleteRange", {"increment": True}, "only a Put"),
        ("DeleteRange", {"leases": [{"ID": 1}]}, "only a Put or a Txn"),
    ],
)
def test_a_malformed_write_request_is_refused_and_changes_nothing(lossy, db, method, fields, text):
    db.put("k", "1")
    usual = {"writer": bytes(16), "request": rpc.PutRequest(key=b"k").SerializeToString()}
    data = WriteRequest(**usual | fields).SerializeToString()
    with pytest.raises(CallError, match=text):
        lossy.unary(f"/pykvdpb.Writes/{method}", data, clocks.monotonic() + 60, ())
    assert (db.get("k").version, db.leases()) == (1, [])


def test_audit_log_metrics_and_backups_include_deduplicated_writes(tmp_path):
    flags = ["--audit-log=writes", f"--backup-to={tmp_path / 'archive'}"]
    with running(PYKVD, flags) as server, Client(server.endpoint) as db:
        wait_until(lambda: any(tmp_path.rglob("*snap*")), "the first snapshot")
        db.increment("visits", 7, ttl=600)
        db.put("session", "", ttl=600)
        db.put("session", "", ttl=600)
        leases = set(db.leases())
        assert [each["method"] for each in server.log() if each.get("key") == "visits"] == ["put"]
        with build_opener(ProxyHandler({})).open(f"{server.url}/metrics", timeout=30) as answer:
            lines = answer.read().decode().splitlines()
        (puts,) = (each for each in lines if "started_total" in each and '"Put"' in each)
        assert "etcdserverpb.KV" in puts
        assert puts.endswith(" 3")
        assert "etcd_debugging_lease_granted_total 3" in lines
        assert server.stop() == 0
    words = "backup", "restore", tmp_path / "archive", "--latest", "--data-dir", tmp_path / "new"
    assert (done := processes.pykvctl(*words)).returncode == 0, done.stdout
    with pykvd.serve(data_dir=tmp_path / "new") as restored, restored.client() as db:
        assert (db.increment("visits"), set(db.leases())) == (8, leases)


def test_a_forked_child_has_its_own_writer_id_so_no_increment_is_lost(tmp_path):
    code = """
db = pykvd.open(path)
db.increment("n")
child = os.fork()
[db.increment("n") for _ in range(50)]
os.write(1, db._engine.writers.take().id.hex().encode() + b" ")
os.wait() if child else os._exit(0)
print(db.get_text("n"))
db.wait_stopped()
"""
    one, other, total = processes.output(*processes.python(code, tmp_path / "db")).split()
    assert one != other
    assert total == "101"


@contextmanager
def counting(db):
    """Increment in four threads; yields a function that waits for some more increments."""
    numbers, stop = [], threading.Event()

    def work():
        while not stop.is_set():
            numbers.append(db.increment("n", timeout=60))

    def go_on():
        goal = len(numbers) + 50
        wait_until(lambda: len(numbers) > goal or any(each.done() for each in workers), "counts")

    with ThreadPoolExecutor(4) as pool:
        workers = [pool.submit(work) for _ in range(4)]
        try:
            yield go_on
            go_on()
        finally:
            stop.set()
    assert [each.exception() for each in workers] == [None] * 4
    assert sorted(numbers) == list(range(1, db.get_json("n") + 1))


def test_no_increment_raises_or_counts_twice_while_members_are_killed():
    with clustered() as cluster:
        cluster.start()
        wait_until(lambda: all("level has risen" in each.log_text() for each in cluster), "level 4")
        with Client([each.endpoint for each in cluster]) as db, counting(db) as go_on:
            for member in cluster:
                go_on()
                member.kill()
                member.start()


def test_no_increment_raises_or_counts_twice_while_the_daemon_is_killed(tmp_path):
    db = pykvd.open(tmp_path / "db")
    try:
        with counting(db) as go_on:
            for _ in range(3):
                go_on()
                processes.kill(tmp_path / "db")
    finally:
        db.wait_stopped()
