"""Repeated reads come from the caller's memory, and are never stale."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
import tracemalloc
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum
from pathlib import Path

import pytest

import pykvd
from pykvd.client import EtcdError, delete, errors, put
from pykvd.client.services import read_cache
from pykvd.common.sockets.unix_sockets import connect_unix
from pykvd.common.steps import STEP
from tests.harness import free_port, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.integration.client import under_eventlet
from tests.integration.daemon.counted_reads import ranges, remember, requests_for
from tests.integration.daemon.disks import on_disk
from tests.integration.daemon.pairs import named_pair
from tests.integration.daemon.processes import (
    daemon,
    kill,
    log_of,
    output,
    pykvctl,
    python,
    running,
    starts,
)

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the change table needs Linux")


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """Only the table may end an answer's use, however slow this machine is."""
    monkeypatch.setattr(read_cache, "TRUST_S", 3600)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """A directory for the tests that leave its server alone, and a plain client of it."""
    path = tmp_path_factory.mktemp("reads") / "app.pykvd"
    config = pykvd.Config(enable_v2=True, unsafe_no_fsync=True, max_txn_ops=1000)
    with pykvd.open(path, config) as db, pykvd.Client(db.endpoints, timeout=60) as other:
        yield path, other
    db.wait_stopped()
    assert "Traceback" not in log_of(path)


@pytest.fixture
def db(shared):
    with pykvd.open(shared[0], timeout=60) as db:
        yield db


@pytest.fixture
def other(shared):
    return shared[1]


def test_only_repeated_plain_gets_are_served_from_the_clients_cache(shared, db, other):
    revision = other.put("k", '{"a": [1]}').revision
    assert requests_for(db, "missing") == 0
    assert requests_for(db, "k", revision=revision) == 3
    assert requests_for(db, "k") == 0
    before = ranges(shared[0])
    other.put("another", "v")
    for key in ("k", b"k", StrEnum("Key", "k").k):
        assert db.get(key, serializable=True, timeout=5) == db.get("k")
        assert db.get_text(key) == '{"a": [1]}'
        db.get_json(key)["a"].append(2)
    assert (db.get_json("k"), db.get_text("missing", "default")) == ({"a": [1]}, "default")
    assert ranges(shared[0]) == before
    assert requests_for(other, "k") == 3
    other.put("k", "new")
    assert (remember(db, "k").value, db.get("k", revision=revision).value) == (
        b"new",
        b'{"a": [1]}',
    )


@pytest.mark.parametrize(
    "wrong",
    [
        *({"key": each} for each in ("", None, [], bytearray(b"k"), "\ud800")),
        *({"revision": each} for each in (False, 0.0, None, -1)),
        *({"serializable": each} for each in (0, None)),
        *({"timeout": each} for each in (0, "1", float("nan"))),
    ],
    ids=ascii,
)
def test_a_cached_get_refuses_invalid_arguments_like_an_uncached_get(db, other, wrong):
    db.get("k")
    with pytest.raises((TypeError, ValueError)) as expected:
        other.get(**{"key": "k"} | wrong)
    db.get("k")
    with pytest.raises(expected.type, match=re.escape(str(expected.value))):
        db.get(**{"key": "k"} | wrong)


def delete_among_many(client, key):
    for first in range(0, 3 * STEP, 1000):
        client.txn().then(*(put(f"{key[:-1]}{first + n}", "") for n in range(1000))).commit()
    client.delete(key[:-1], prefix=True)


def post(client, method, page, body):
    with connect_unix(client.endpoints[0].removeprefix("unix://"), 30) as connection:
        head = f"{method} {page} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n"
        kind = "Content-Type: application/x-www-form-urlencoded\r\n"
        connection.sendall(f"{head}{kind}\r\n{body}".encode())
        with connection.makefile() as answer:
            assert answer.read().split()[1] in {"200", "201"}


CHANGES = {
    "put": lambda client, key: client.put(key, "1"),
    "increment": lambda client, key: client.increment(key),
    "delete": lambda client, key: client.delete(key),
    "range delete": lambda client, key: client.delete(key[:-1], prefix=True),
    "long delete": delete_among_many,
    "txn": lambda client, key: client.txn().then(delete(key), put("another", "")).commit(),
    "revoke": lambda client, key: client.existing_lease(client.get(key).lease).revoke(),
}


@pytest.mark.parametrize("way", CHANGES)
def test_a_cached_read_sees_each_kind_of_change_at_once(db, other, way):
    key = f"{way}/z"
    assert remember(db, key) is None
    other.put(key, "1", ttl=600)
    before = remember(db, key)
    assert before.value == b"1"
    CHANGES[way](other, key)
    assert before != db.get(key) == other.get(key)


def test_a_cached_get_sees_a_lease_expiry_at_once(db, other):
    lease = other.lease(2)
    lease.keep_alive()
    other.put("expires", "v", lease=lease)
    assert remember(db, "expires")
    lease.let_go()
    wait_until(lambda: not other.get("expires"), "the lease's end", pause=0.05)
    assert db.get("expires") is None


def test_a_cached_get_sees_a_write_made_through_the_v2_api(db, other):
    post(other, "PUT", "/v2/keys/of-v2", "value=first")
    (stored,) = (each for each in other.range("", "") if b"of-v2" in each.key)
    assert remember(db, stored.key) == stored
    post(other, "PUT", "/v2/keys/of-v2", "value=second")
    assert b"second" in db.get(stored.key).value


def test_cached_reads_of_different_namespaces_do_not_mix(db, other):
    other.put("a/b/k", "1")
    views = {"a/b/k": db, "b/k": db.namespace("a/"), "k": db.namespace("a/").namespace("b/")}
    for value in (b"1", b"2"):
        assert [remember(view, key)[:2] for key, view in views.items()] == [
            (key.encode(), value) for key in views
        ]
        assert (views["b/k"].get("k"), views["k"].get("a/b/k")) == (None, None)
        other.put("a/b/k", "2")


def test_closing_a_client_unmaps_its_read_caches_shared_memory_and_cached_gets_raise(shared):
    def tables():
        return Path("/proc/self/maps").read_text().count("pykvd-changes")

    before = tables()
    with pykvd.open(shared[0]) as db:
        remember(view := db.namespace("a/"), "k")
        remember(db, "k")
        assert tables() == before + 1
    for each in (db, view):
        with pytest.raises(errors.ClientClosed):
            each.get("k")
    assert tables() == before


@pytest.mark.parametrize("cache_bytes", [0, 1000])
def test_a_response_larger_than_cache_bytes_is_not_cached(shared, other, cache_bytes):
    other.put("wide", bytes(1000))
    with pykvd.open(shared[0], timeout=60, cache_bytes=cache_bytes) as db:
        assert requests_for(db, "wide") == 3
        assert requests_for(db, "narrow") == (0 if cache_bytes else 3)
    for opener in (pykvd.open, pykvd.open_async):
        with pytest.raises(ValueError, match="cache_bytes: -1"):
            opener(shared[0], cache_bytes=-1)


def test_the_read_cache_stays_within_cache_bytes(shared, other, monkeypatch, request):
    db = pykvd.open(shared[0], timeout=60, cache_bytes=(limit := 100_000))
    request.addfinalizer(db.close)
    monkeypatch.setattr(read_cache, "ENTRY_BYTES", 20_000)
    other.txn().then(*(put(f"large/{n}", bytes(10_000)) for n in range(40))).commit()
    other.put("too large", bytes(20_000))
    assert requests_for(db, "too large") == 3
    keys = [f"large/{n}" for n in range(40)] + [f"missing/{n}" for n in range(1000)]
    tracemalloc.start()
    try:
        for key in keys:
            db.get(key)
            assert tracemalloc.get_traced_memory()[0] < limit * 1.2
    finally:
        tracemalloc.stop()
    assert requests_for(db, "large/0") == 0


def test_async_gets_are_served_from_the_cache_and_still_yield_to_other_tasks(shared, other):
    async def main():
        async with pykvd.open_async(shared[0], timeout=60) as db:
            assert await db.get("flag") is None
            before = ranges(shared[0])
            writer = asyncio.create_task(db.put("flag", "set"))
            while not await db.get("flag"):
                pass
            await writer
            assert [await db.get_text("flag") for _ in range(100)] == ["set"] * 100
            assert ranges(shared[0]) == before + 1
        with pytest.raises(errors.ClientClosed):
            await db.get("flag")

    asyncio.run(main())


def test_cached_reads_let_other_gevent_greenlets_run(shared):
    code = """
from gevent import monkey; monkey.patch_all()
import gevent
from pykvd.client.services import read_cache
read_cache.TRUST_S = 3600
db = pykvd.open(path, timeout=60)
assert db.get("green") is None
gevent.spawn(db.put, "green", "set")
while not db.get("green"):
    pass
"""
    pytest.importorskip("gevent")
    before = ranges(shared[0])
    output(*python(code, shared[0]))
    assert ranges(shared[0]) == before + 2


def test_calls_to_a_daemon_let_other_eventlet_greenlets_run(path):
    opening = "import sys, pykvd; db = pykvd.open(sys.argv[1], timeout=60)\n"
    under_eventlet.run(under_eventlet.EVENTLET + opening + under_eventlet.WORK, path)


def test_cached_reads_in_a_forked_child_stay_fresh_after_the_parent_closes_its_client(shared):
    code = """
db = pykvd.open(path, timeout=60)
db.put("forked", "1"), db.get("forked")
reading, writing = os.pipe()
if os.fork():
    db.put("forked", "2"), db.close()
    os.write(writing, b".")
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
os.read(reading, 1)
print(db.get_text("forked"), db.get_text("forked"), db.put("forked", "3") and db.get_text("forked"))
"""
    assert output(*python(code, shared[0])) == "2 2 3\n"


def test_closing_a_client_in_a_fork_does_not_close_reused_descriptors(shared):
    code = """
db = pykvd.open(path, timeout=60)
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
links = {n: f"/proc/self/fd/{n}" for n in range(99)}
numbers = [n for n in links if "pykvd-changes" in os.path.realpath(links[n])]
for number in numbers:
    os.dup2(1, number)
db.close()
print({os.path.exists(links[number]) for number in numbers}, flush=True)
os._exit(0)
"""
    assert output(*python(code, shared[0])) == "{True}\n"


def test_the_read_caches_shared_memory_cannot_be_truncated_and_cached_reads_keep_working(
    shared, db
):
    found = remember(db, "k")
    links = list(Path(f"/proc/{daemon(shared[0]).pid}/fd").iterdir())
    tables = [each for each in links if "pykvd-changes" in os.path.realpath(each)]
    assert tables
    for each in tables:
        with pytest.raises(PermissionError):
            os.truncate(each, 0)
    assert (db.get("k"), requests_for(db, "k")) == (found, 0)


def test_the_read_cache_is_disabled_if_the_daemons_shared_memory_has_another_format(
    shared, monkeypatch
):
    monkeypatch.setattr("pykvd.common.formats.DAEMON_TABLE", 2)
    with pykvd.open(shared[0]) as db:
        assert requests_for(db, "k") == 3


def test_cached_reads_time_out_while_the_daemon_is_suspended_and_later_see_lease_expiry(
    shared, db, monkeypatch
):
    monkeypatch.undo()

    def fails():
        try:
            db.get("suspended", timeout=0.2)
        except errors.DeadlineExceeded:
            return True
        return False

    db.put("suspended", "v", ttl=2)
    db.get("suspended")
    daemon(shared[0]).suspend()
    try:
        wait_until(fails, "a read that needs the server")
    finally:
        daemon(shared[0]).resume()
    wait_until(lambda: db.get("suspended") is None, "the lease's end")


def test_reads_bypass_the_cache_while_auth_is_on(path):
    with pykvd.open(path) as db, pykvd.open(path, user="root", password="secret") as root:
        root.put("k", "v")
        remember(db, "k"), remember(root, "k")
        root.auth.add_user("root", "secret")
        root.auth.grant_role("root", "root")
        root.auth.enable()
        with pytest.raises(EtcdError, match="user name is empty"):
            db.get("k")
        assert requests_for(root, "k") == 3
        root.put("k", "under auth")
        root.auth.disable()
        assert remember(db, "k").value == remember(root, "k").value == b"under auth"


def test_a_daemon_that_requires_auth_creates_no_shared_memory_for_client_read_caches(path):
    ca = CertificateAuthority(path.parent)
    config = pykvd.Config(require_auth=True, client_cert_auth=True, trusted_ca_file=str(ca.file))
    with pykvd.open(path, config):
        assert not any("pykvd-changes" in each.path for each in daemon(path).memory_maps())


def test_the_read_cache_stays_correct_on_a_full_disk(path):
    code = """
from pykvd.client.services import read_cache
from tests.integration.daemon.counted_reads import remember
read_cache.TRUST_S = 3600
with pykvd.open(path, timeout=60) as db:
    db.put("k", "v")
    fill()
    kill(path)
    assert remember(db, "k").value == b"v"
    db.delete("k")
    assert remember(db, "k") is None
db.wait_stopped()
"""
    on_disk(path, "100m", code)


def test_reads_bypass_the_cache_once_there_is_a_second_member(path):
    def promotes():
        with suppress(errors.LearnerNotReady):
            return db.cluster.promote(member.id)

    def puts():
        with suppress(EtcdError):  # it may not know of its promotion yet
            return server.client().put("k", "v")

    own, second = named_pair()
    config = replace(own, initial_cluster=f"a={own.listen_peer_urls[0]}")
    with pykvd.open(path, config, timeout=60) as db:
        assert remember(db, "k") is None
        member = db.cluster.add([str(second.listen_peer_urls[0])], learner=True)
        assert requests_for(db, "k") == 3
        added = replace(second, initial_cluster_state="existing")
        with pykvd.serve(added, port=None, data_dir=path.with_name("b")) as server:
            wait_until(promotes, "the promotion", pause=0.1)
            wait_until(puts, "the second member's write", pause=0.1)
            assert (db.get_text("k"), requests_for(db, "k")) == ("v", 3)


def test_cached_reads_stay_fresh_across_daemon_kills_offline_writes_and_a_config_change(path):
    with pykvd.open(path, timeout=60) as db:
        db.put("k", "1")
        remember(db, "k")
        kill(path)
        assert (db.get_text("k"), starts(path)) == ("1", 2)

        remember(db, "k")
        kill(path)
        with pykvd.serve(data_dir=path, port=None) as server:
            server.client().put("k", "2")
        assert remember(db, "k").value == b"2"

        url = f"http://127.0.0.1:{free_port()}"
        pykvd.open(path, pykvd.Config(listen_client_urls=url, workers=1)).close()
        with pykvd.Client(url, timeout=60) as through_worker:
            for value in (b"3", b"4"):
                through_worker.put("k", value)
                assert remember(db, "k").value == value


@pytest.mark.parametrize("how", ["removed", "restored"])
def test_cached_reads_raise_after_the_store_is_removed_or_replaced(path, how):
    def raises():
        try:
            db.get("k", timeout=1)
        except errors.Unavailable as error:
            return "open the directory again" in str(error) or "removed" in str(error)
        except errors.DeadlineExceeded:
            pass
        return False

    with pykvd.open(path) as db:
        path.with_name("empty.db").write_bytes(b"".join(db.maintenance.snapshot()))
        db.put("k", "v")
        remember(db, "k")
        if how == "removed":
            # The server may notice, and write to its directory, before all is removed.
            wait_until(lambda: shutil.rmtree(path, True) or not path.exists(), "the removal")
        else:
            kill(path)
            words = ("snapshot", "restore", path.with_name("empty.db"), "--data-dir", path)
            assert pykvctl(*words, "--replace").returncode == 0
        with pykvd.open(path) as new:
            assert remember(new, "k") is None
            wait_until(raises, "the old client's error")


def test_a_cached_read_sees_keys_imported_by_migrate_from(path):
    with pykvd.serve() as source, pykvd.open(path) as db:
        source.client().put("k", "imported")
        assert remember(db, "k") is None
        words = ("--endpoints", path, "migrate-from", source.endpoint)
        with running(Path(sys.executable).with_name("pykvctl"), *words, stderr=subprocess.STDOUT):
            with pykvd.Client(db.endpoints) as other:
                wait_until(lambda: other.get("k"), "the import")
            assert db.get_text("k") == "imported"
