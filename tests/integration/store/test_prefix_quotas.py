"""Quotas for prefixes, as operators and tenants use them."""

import asyncio
import json
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import pykvd
from pykvd.client import errors, txn
from pykvd.store.apply.quotas import COUNT_KEYS
from pykvd.store.archive.objects import Archive
from tests.harness import PYKVD, Server, running, wait_until
from tests.harness.ways import Way, entrance
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli

NO_SPACE = "Error: etcdserver: mvcc: database space exceeded"


def ctl(server, *words):
    """Status, output, and the error lines without log lines."""
    out, err, status = run_cli(list(map(str, words)), environment(server))
    lines = [line for line in err.decode().splitlines() if not line.startswith("{")]
    return status, out.decode(), lines


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    return tmp_path_factory.mktemp("quotas") / "archive"


@pytest.fixture(scope="module")
def server(place):
    flags = ["--enable-v2", "--bcrypt-cost=4", f"--backup-to={place}", "--backup-lag=50ms"]
    with running(PYKVD, flags) as started:
        yield started


@pytest.fixture
def client(server):
    with pykvd.Client(server.endpoint, timeout=60) as connected:
        yield connected
        for quota in connected.quotas.list():
            connected.quotas.delete(quota.prefix)
        connected.delete("", prefix=True)


def test_quota_commands_set_enforce_and_report_a_prefix_quota(server, client):
    client.put("/a/1", "12345")
    shown = '"/a/": bytes 9 B of 500 MB, keys 1 of 1, enforced'
    assert ctl(server, "quota", "set", "/a/", "--bytes", "500MB", "--keys", 1)[1] == f"{shown}\n"
    ctl(server, "quota", "set", "/", "--bytes=1.5KiB")
    ctl(server, "quota", "set", "", "--keys=1", "--warn")
    assert ctl(server, "put", "/a/2", "v") == (
        1,
        "",
        [NO_SPACE, f"No room in the quota of {shown}"],
    )
    outer = '"/": bytes 9 B of 1.5 kB, keys 1, enforced'
    assert ctl(server, "put", "/b", "v" * 1526)[2][1:] == [f"No room in the quota of {outer}"]
    assert ctl(server, "lock", "/a/lock", "true")[2][1:] == [f"No room in the quota of {shown}"]
    assert ctl(server, "put", "/b", "v" * 1525)[0] == 0
    assert ctl(server, "alarm", "list") == (0, "", [])
    listed = json.loads(ctl(server, "quota", "list", "-w", "json")[1])["quotas"]
    assert [each["used_bytes"] for each in listed] == [1536, 1536, 9]
    assert "warns only" in ctl(server, "quota", "list", "-w", "table")[1]
    assert ctl(server, "quota", "delete", "/a/")[1] == 'Quota of "/a/" deleted\n'
    assert ctl(server, "quota", "delete", "/a/")[2] == [
        'Error: pykvd: the prefix "/a/" has no quota'
    ]
    logged = {(line["msg"].split()[0], line.get("prefix")) for line in server.log()}
    assert {("refused", "/a/"), ("refused", "/"), ("accepted", "")} <= logged
    with urllib.request.urlopen(f"{server.url}/metrics") as answer:
        metrics = answer.read().decode().splitlines()
    assert 'pykvd_prefix_quota_used_bytes{prefix="/"} 1536' in metrics
    assert 'pykvd_prefix_quota_exceeded_total{prefix="/"} 1' in metrics
    assert 'pykvd_prefix_quota_enforced{prefix=""} 0' in metrics


@pytest.mark.parametrize(
    "words",
    [
        ["a"],
        ["a", "--keys=-1"],
        ["a", "--bytes=5XB"],
        ["a", "--bytes=0.1"],
        ["a" * 257, "--keys=1"],
    ],
)
def test_an_invalid_quota_is_refused_and_not_stored(server, client, words):
    status, _, lines = ctl(server, "quota", "set", *words)
    assert status
    assert lines[0].startswith("Error: ")
    assert client.quotas.list() == []


def test_quota_set_on_a_large_prefix_waits_until_all_its_keys_are_counted(server, client):
    total = 2 * COUNT_KEYS + 100
    for first in range(0, total, 100):
        client.txn().then(*(txn.put(f"k{n}", "") for n in range(first, first + 100))).commit()
    assert f"keys {total} of 5, enforced" in ctl(server, "quota", "set", "k", "--keys=5")[1]


def test_keys_of_an_expired_lease_free_their_share_of_the_prefix_quota(server, client):
    async def fill():
        async with pykvd.AsyncClient(server.endpoint, timeout=60) as other:
            await other.quotas.set("a", max_keys=1)
            await other.put("a1", "v", lease=await other.lease(1))

    asyncio.run(fill())
    wait_until(lambda: client.quotas.list()[0].used_keys == 0, "the lease to expire")
    client.put("a2", "v")
    with pytest.raises(errors.NoSpace):
        client.put("a3", "v")


def test_a_v2_write_over_a_prefix_quota_is_refused(server, client):
    client.quotas.set("", max_bytes=1000)
    request = urllib.request.Request(
        f"{server.url}/v2/keys/a", b"value=" + b"v" * 1000, method="PUT"
    )
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(request)
    with refused.value as answer:
        assert b"database space exceeded" in answer.read()
    assert client.quotas.list()[0].used_bytes == 0


def v2(server, method, path, form=""):
    request = urllib.request.Request(f"{server.url}/v2/keys/{path}", form.encode(), method=method)
    try:
        answer = urllib.request.urlopen(request)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return json.load(answer)


def test_an_exceeded_prefix_quota_still_lets_v2_keys_shrink_expire_and_be_deleted():
    with running(PYKVD, ["--enable-v2"]) as server:
        for name in ("junk", "leader"):
            v2(server, "PUT", name, "value=long")
        ctl(server, "quota", "set", "/", "--keys=1", "--bytes=1")
        assert "space exceeded" in v2(server, "PUT", "junk", "value=longer")["cause"]
        assert v2(server, "PUT", "leader", "value=n1&ttl=1")["action"] == "set"
        assert v2(server, "DELETE", "junk")["action"] == "delete"
        wait_until(lambda: "node" not in v2(server, "GET", "leader"), "the expiry")
        assert '"/" is full' in ctl(server, "doctor", "--dial-timeout=20s")[1]


def test_a_full_quota_on_one_v2_directory_does_not_fail_concurrent_writes_to_another():
    with running(PYKVD, ["--enable-v2"]) as server, ThreadPoolExecutor(12) as pool:
        ctl(server, "quota", "set", "/_etcd/v2/keys/a/", "--keys=3")
        for tenant in "ab":
            v2(server, "PUT", tenant, "dir=true")
        paths = [f"{'ab'[number % 2]}/{number}" for number in range(120)]
        answers = pool.map(lambda path: v2(server, "PUT", path, "value=x"), paths)
        written = Counter(each["node"]["key"][1] for each in answers if "node" in each)
        assert written == {"a": 3, "b": 60}


def test_a_non_root_user_sees_only_the_quotas_that_apply_to_its_keys(server, client):
    for prefix in ("/t/", "/t/a/", "/t/a/x/", "/t/b/"):
        client.quotas.set(prefix, max_keys=1)
    client.put("/t/b/1", "v")
    for name in ("root", "ann"):
        client.auth.add_user(name, "pw")
        client.auth.add_role(name)
        client.auth.grant_role(name, name)
    client.auth.grant_permission("ann", "readwrite", "/t/a/", prefix=True)
    client.auth.enable()
    try:
        with pykvd.Client(server.endpoint, user="ann", password="pw", timeout=60) as ann:
            seen = [(each.prefix, each.used_keys) for each in ann.quotas.list()]
            assert seen == [(b"/t/", None), (b"/t/a/", 0), (b"/t/a/x/", 0)]
            with pytest.raises(errors.PermissionDenied):
                ann.quotas.delete("/t/a/")
        named = 'No room in the quota of "/t/": bytes ?, keys ? of 1, enforced'
        assert ctl(server, "--user=ann:pw", "put", "/t/a/1", "v")[2] == [NO_SPACE, named]
    finally:
        assert ctl(server, "--user=root:pw", "auth", "disable")[0] == 0


@pytest.mark.long
def test_quota_list_through_a_namespaced_proxy_shows_only_quotas_inside_the_namespace():
    with (
        entrance(PYKVD, Way.NAMESPACE, ()) as way_in,
        pykvd.Client(way_in.server.endpoint) as member,
        pykvd.Client(way_in.endpoint) as tenant,
    ):
        for prefix in (b"", b"other", way_in.prefix, way_in.prefix + b"a"):
            member.quotas.set(prefix, max_keys=1)
        assert [each.prefix for each in tenant.quotas.list()] == [b"", b"a"]


@contextmanager
def restored(server, home, *words):
    """A client of a server on the data that a command has restored."""
    other = Server(PYKVD, home)
    status, _, lines = ctl(server, *words, "--data-dir", other.data)
    assert status == 0, lines
    other.start()
    try:
        with pykvd.Client(other.endpoint, timeout=60) as client:
            yield client
    finally:
        other.kill()


def test_snapshots_keep_quotas_and_conversion_to_etcds_format_warns_of_their_loss(
    server, client, tmp_path
):
    client.quotas.set("a", max_keys=1)
    client.put("a1", "v")
    assert ctl(server, "snapshot", "save", tmp_path / "ours")[2] == []
    with restored(server, tmp_path, "snapshot", "restore", tmp_path / "ours") as other:
        assert other.quotas.list() == client.quotas.list()
        with pytest.raises(errors.NoSpace):
            other.put("a2", "v")
    warning = ["Warning: the quotas of prefixes are left out: etcd's format has none"]
    assert ctl(server, "snapshot", "convert", tmp_path / "ours", tmp_path / "one")[2] == warning
    assert ctl(server, "snapshot", "save", "--format=etcd", tmp_path / "two")[2] == warning


def test_a_point_in_time_restore_has_the_prefix_quotas_in_force_at_that_revision(
    server, client, place, tmp_path
):
    client.quotas.set("a", max_keys=2)
    client.quotas.set("b", max_keys=2)
    client.put("a1", "v")
    moment = client.put("a2", "v").revision
    then = client.quotas.list()
    client.delete("a2")
    client.quotas.set("a", max_keys=1)
    client.quotas.delete("b")
    last = client.put("c", "v").revision
    histories = lambda: Archive.open(str(place)).catalog().timelines  # noqa: E731
    wait_until(lambda: any(history.newest.last >= last for history in histories()), "the archive")
    restore = "backup", "restore", place, "--revision", moment
    with restored(server, tmp_path, *restore) as other:
        assert other.quotas.list() == then
    status, _, said = ctl(server, *restore, "--prefix=a", "--into", server.endpoint)
    assert status == 1
    assert said[-1].startswith('No room in the quota of "a"')


@pytest.mark.long
def test_a_member_that_exports_etcds_format_logs_that_quotas_are_left_out(tmp_path):
    with running(PYKVD, ["--snapshot-format=etcd"]) as exporting:
        ctl(exporting, "quota", "set", "a", "--keys=1")
        assert ctl(exporting, "snapshot", "save", tmp_path / "file")[0] == 0
        assert "quotas of prefixes are left out" in exporting.log_text()
