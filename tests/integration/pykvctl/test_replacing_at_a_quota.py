"""`import --prune` and `backup restore --into` replace the keys of a prefix that has a quota."""

from contextlib import contextmanager
from itertools import count

import grpc
import pytest

from pykvctl.tasks.guarded_writer import GuardedWriter
from pykvd.client import Client
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.rpc_pb2_grpc import MaintenanceStub
from pykvd.store.archive.objects import Archive
from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli

_numbers = count()


def keys(folder, number=300, size=1):
    return {b"%s/%03d" % (folder.encode(), each): b"x" * size for each in range(number)}


class Shop:
    """A prefix of its own, and one of the two commands to replace its keys with."""

    def __init__(self, server, client, archive, file, command):
        self.prefix = f"/shop{next(_numbers):03}/"
        self.client = client
        self.keys = client.namespace(self.prefix)
        self._server = server
        self._archive = archive
        self._file = file
        self._command = command
        self._words = ()

    def cli(self, *words):
        out, err, status = run_cli(list(map(str, words)), environment(self._server))
        return out.decode(), err.decode(), status

    def prepare(self, *, copied, present):
        """Make a copy of some keys, and then store others in their place."""
        self.keys.put_many(copied)
        if self._command == "import":
            assert self.cli("export", self.prefix, self._file)[2] == 0
            self._words = ("import", self._file, self.prefix, "--prune")
        else:
            revision = self.client.range("/").revision
            wait_until(lambda: self._is_archived(revision), "the archive")
            target = ("--into", self._server.endpoint, "--prefix", self.prefix, "--prune")
            self._words = ("backup", "restore", self._archive, "--revision", revision, *target)
        self.keys.delete("", prefix=True)
        self.keys.put_many(present)

    def _is_archived(self, revision):
        timelines = Archive.open(self._archive).catalog().timelines
        return any(each.newest.last >= revision for each in timelines)

    def limit(self, limit, below=""):
        assert self.cli("quota", "set", self.prefix + below, limit)[2] == 0

    def raise_alarm(self):
        """Declare the whole store full."""
        with grpc.insecure_channel(self._server.endpoint) as channel:
            stub = MaintenanceStub(channel)
            member = stub.Status(rpc.StatusRequest()).header.member_id
            stub.Alarm(rpc.AlarmRequest(action="ACTIVATE", memberID=member, alarm="NOSPACE"))

    def replace(self, *flags):
        return self.cli(*self._words, "--keys-only", *flags)

    def stored(self):
        return {pair.key: pair.value for pair in self.keys.scan("", prefix=True)}


@contextmanager
def archiving(folder):
    flags = [f"--backup-to={folder}", "--backup-lag=100ms", "--bcrypt-cost=4"]
    with running(PYKVD, flags) as server, Client(server.endpoint) as client:
        yield server, client, folder


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with archiving(tmp_path_factory.mktemp("quotas") / "archive") as parts:
        yield parts


@pytest.fixture(params=["import", "restore"])
def command(request):
    return request.param


@pytest.fixture
def shop(shared, tmp_path, command):
    return Shop(*shared, tmp_path / "keys.json", command)


@pytest.fixture
def lone_shop(tmp_path, command):
    """On a server of its own."""
    with archiving(tmp_path / "archive") as parts:
        yield Shop(*parts, tmp_path / "keys.json", command)


# The new keys sort before the old ones, so that both commands meet them first.
FITTING = {
    "keys": (keys("new"), keys("old"), "--keys=450", ""),
    "keys exactly": (keys("new"), keys("old"), "--keys=300", ""),
    "above the limit at first": (keys("new", 200), keys("old"), "--keys=200", ""),
    "a quota within the prefix": (keys("a/new"), keys("a/old"), "--keys=300", "a/"),
    "bytes": (keys("new", size=984), keys("old", size=984), "--bytes=300000", ""),
    "values trade their sizes": (
        keys("a", size=1000) | keys("b"),
        keys("a") | keys("b", size=1000),
        "--bytes=320000",
        "",
    ),
}


@pytest.mark.parametrize("case", FITTING)
def test_a_pruning_import_or_restore_whose_result_fits_the_prefix_quota_succeeds(shop, case):
    copied, present, limit, below = FITTING[case]
    shop.prepare(copied=copied, present=present)
    shop.limit(limit, below)
    planned = [line for line in shop.replace("--dry-run")[0].splitlines() if line[0] in "+-~"]
    out, err, status = shop.replace()
    assert (status, shop.stored()) == (0, copied), err
    assert sorted(out.splitlines()[:-1]) == sorted(planned)
    assert "space" not in err


def test_a_pruning_import_or_restore_with_spare_quota_adds_new_keys_before_deleting_old_keys(shop):
    shop.prepare(copied=keys("new"), present=keys("old"))
    shop.limit("--keys=600")
    assert [line[0] for line in shop.replace()[0].splitlines()[:-1]] == ["+"] * 300 + ["-"] * 300


def test_a_pruning_import_or_restore_at_a_full_quota_keeps_a_leased_key_and_reports_it(shop):
    shop.prepare(copied=keys("new"), present=keys("old"))
    shop.keys.put("lock", "1", lease=shop.client.lease(600))
    shop.limit("--keys=301")
    _, err, status = shop.replace()
    assert (status, shop.stored()) == (0, keys("new") | {b"lock": b"1"})
    assert err.endswith(("were not pruned: 1\n", " 1 keys with a lease were left alone\n"))


@pytest.mark.parametrize(
    ("limit", "needed"), [("--keys=300", "keys 301 of 300"), ("--bytes=5100", "of 5.1 kB")]
)
def test_an_import_or_restore_that_would_exceed_the_prefix_quota_writes_nothing(
    shop, limit, needed
):
    shop.prepare(copied=keys("new", 301), present=keys("old", 100))
    shop.limit(limit)
    out, err, status = shop.replace()
    assert (out, status, shop.stored()) == ("", 1, keys("old", 100))
    assert "database space exceeded; nothing was written" in err
    assert err.splitlines()[-1].startswith(f'No room in the quota of "{shop.prefix}"')
    assert needed in err


def test_an_import_or_restore_that_shrinks_a_prefix_but_stays_over_quota_writes_nothing(shop):
    shop.prepare(copied=keys("v2", 200), present=keys("v1"))
    shop.limit("--keys=199")
    assert (shop.replace()[2], shop.stored()) == (1, keys("v1"))


def test_an_import_or_restore_whose_larger_values_exceed_the_byte_quota_writes_nothing(shop):
    shop.prepare(copied=keys("key", size=1000), present=keys("key"))
    shop.limit("--bytes=200000")
    assert (shop.replace()[2], shop.stored()) == (1, keys("key"))


def test_an_import_or_restore_deletes_nothing_if_a_concurrent_write_uses_up_the_quota(
    shop, monkeypatch
):
    shop.prepare(copied=keys("new", 301), present=keys("old"))
    shop.limit("--keys=301")
    write = GuardedWriter.write

    def after_another_client(writer, differences):
        shop.keys.put_many(keys("other", 1), ttl=600)
        return write(writer, differences)

    monkeypatch.setattr(GuardedWriter, "write", after_another_client)
    assert (shop.replace()[2], shop.stored()) == (1, keys("old") | keys("other", 1))


def test_an_import_or_restore_may_slightly_grow_existing_values_at_a_full_byte_quota(shop):
    shop.prepare(copied=keys("key", size=2), present=keys("key"))
    shop.limit("--bytes=5100")
    assert (shop.replace()[2], shop.stored()) == (0, keys("key", size=2))


def test_an_import_or_restore_under_a_nospace_alarm_fails_without_deleting_keys(lone_shop):
    lone_shop.prepare(copied=keys("new"), present=keys("old"))
    lone_shop.limit("--keys=300")
    lone_shop.raise_alarm()
    _, err, status = lone_shop.replace()
    assert (status, lone_shop.stored()) == (1, keys("old"))
    assert "database space exceeded" in err


def test_a_pruning_import_or_restore_at_a_full_quota_works_if_the_user_cannot_see_its_usage(
    lone_shop,
):
    lone_shop.prepare(copied=keys("new"), present=keys("old"))
    for line in (
        "quota set / --keys=300",
        "user add root:pw",
        "user grant-role root root",
        "user add app:pw",
        "role add app",
        f"role grant-permission app readwrite {lone_shop.prefix} --prefix",
        "user grant-role app app",
        "auth enable",
    ):
        assert lone_shop.cli(*line.split())[2] == 0
    assert "?" in lone_shop.cli("quota", "list", "--user=app:pw")[0]
    assert lone_shop.replace("--user=app:pw")[2] == 0
    assert lone_shop.cli("auth", "disable", "--user=root:pw")[2] == 0
    assert lone_shop.stored() == keys("new")
