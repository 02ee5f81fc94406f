"""The v2 data of an etcd with `--enable-v2` arrive with their TTLs, indexes, history and users."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlencode

import pytest

from pykvd.client import Client, EtcdError
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import USER_TABLE
from tests.harness import ETCD, PYKVD, Server, free_port, newest_etcd, wait_until
from tests.harness.damage import store_file
from tests.harness.models import new_seed
from tests.integration.migration.answers import ctl
from tests.integration.migration.v2_calls import call
from tests.integration.pykvctl.runner import run_cli

pytestmark = pytest.mark.etcd


def timeless(answer: Any) -> Any:
    """An answer with its TTLs in thousands of seconds."""
    if isinstance(answer, list | tuple):
        return [timeless(each) for each in answer]
    if not isinstance(answer, dict):
        return answer
    fields = {name: timeless(value) for name, value in answer.items() if name != "expiration"}
    return fields | {"ttl": round(answer.get("ttl", 0), -3)}


def change_keys(server: Server, rng: Random) -> None:
    path = "/".join(rng.choices(("a", "b", "c"), k=rng.randint(0, 3)))
    method = rng.choice(("PUT", "PUT", "PUT", "POST", "DELETE"))
    choices = {
        "value": ("1", "2", "ü", "1", "2", ""),
        "ttl": ("", "", 5000, 9000),
        "dir": ("", "", "", "true"),
        "recursive": ("", "true"),
        "prevExist": ("", "", "", "true", "false"),
        "prevValue": ("",) * 6 + ("1",),
        "prevIndex": ("",) * 12 + (rng.randrange(60),),
        "refresh": ("",) * 5 + ("true",),
    }
    fields = {name: value for name, each in choices.items() if (value := rng.choice(each))}
    if "refresh" in fields:
        fields.pop("value", None)
    call(server, method, f"keys/{path}?{urlencode(fields)}")


def change_members(server: Server) -> None:
    """Changes of the membership use up indexes, unless etcd refuses them."""
    first, second, third = (f"http://127.0.0.1:{free_port()}" for _ in range(3))
    with Client(server.endpoint) as client:

        def cluster():
            # etcd answers a change before Raft counts it as applied, and until then drops the
            # next one. A linearizable read is answered only after that.
            client.get("any")
            return client.cluster

        added = cluster().add([first], learner=True).id
        for refused in (first, second):
            with pytest.raises(EtcdError):
                cluster().add([refused], learner=True)
        cluster().update(added, [third])
        cluster().remove(added)


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Server]:
    version, kind = newest_etcd()
    server = Server(kind if version < (3, 6) else ETCD, tmp_path, ["--enable-v2"])
    yield server
    server.kill()


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[Server]:
    server = Server(PYKVD, tmp_path / "ours", ["--enable-v2"])
    yield server
    server.kill()


def convert(etcd: Server, ours: Server) -> None:
    etcd.kill()
    ctl("snapshot", "restore", "--from-data-dir", etcd.data, "--data-dir", ours.data)
    ours.start()


def check_random_changes(etcd: Server, ours: Server, seed: int, snapshot_count: int) -> None:
    rng = Random(seed)
    etcd.flags += (f"--snapshot-count={snapshot_count}", "--strict-reconfig-check=false")
    etcd.start()
    call(etcd, "PUT", "keys/expired/below?value=v")
    call(etcd, "PUT", "keys/expired/soon?dir=true&ttl=1")
    call(etcd, "PUT", "keys/expired/soon/child?value=v&ttl=5000")
    wait_until(lambda: "errorCode" in call(etcd, "GET", "keys/expired/soon")[1], "the expiry")
    for number in range(300):
        change_keys(etcd, rng)
        if number in (20, 290):
            change_members(etcd)
    last, _ = call(etcd, "PUT", "keys/last?value=v")
    # A member that starts publishes its name, which takes the newest index.
    etcd.stop()
    etcd.start()

    def answers(server: Server) -> object:
        watch = "keys/?wait=true&recursive=true&waitIndex="
        events = [call(server, "GET", f"{watch}{index}") for index in range(1, last + 1)]
        return timeless([call(server, "GET", "keys/?recursive=true&sorted=true"), *events])

    expected = answers(etcd)
    convert(etcd, ours)
    assert answers(ours) == expected
    assert call(ours, "PUT", "keys/next?value=v")[0] == last + 2


@pytest.mark.parametrize("snapshot_count", [50, 100_000])
def test_v2_data_after_seeded_changes_converts_without_loss(
    etcd: Server, ours: Server, snapshot_count: int
) -> None:
    check_random_changes(etcd, ours, snapshot_count, snapshot_count)


@pytest.mark.long
@pytest.mark.parametrize("snapshot_count", [7, 50, 200, 100_000] * 4)
def test_v2_data_after_random_changes_converts_without_loss(
    etcd: Server, ours: Server, snapshot_count: int
) -> None:
    seed = new_seed()
    print(f"seed {seed}")
    check_random_changes(etcd, ours, seed, snapshot_count)


def test_converted_v2_users_keep_their_permissions_and_converted_v2_ttls_still_expire(
    etcd: Server, ours: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    etcd.start()
    root = "root:rootpw"
    reader = {"role": "reader", "permissions": {"kv": {"read": ["/open*"], "write": []}}}
    call(etcd, "PUT", "auth/users/root", json.dumps({"user": "root", "password": "rootpw"}))
    call(etcd, "PUT", "auth/roles/reader", json.dumps(reader))
    alice = {"user": "alice", "password": "alicepw", "roles": ["reader"]}
    call(etcd, "PUT", "auth/users/alice", json.dumps(alice))
    call(etcd, "PUT", "auth/enable")
    call(etcd, "DELETE", "auth/roles/guest", user=root)
    call(etcd, "PUT", "keys/open?value=v", user=root)
    reads = [("auth/users", root), ("auth/roles", root), ("auth/enable", "")]
    reads += [("keys/open", "alice:alicepw"), ("keys/open", ""), ("keys/x", "alice:alicepw")]
    expected = [call(etcd, "GET", path, user=user)[1] for path, user in reads]
    index, _ = call(etcd, "PUT", "keys/brief?value=v&ttl=2", user=root)
    convert(etcd, ours)
    assert [call(ours, "GET", path, user=user)[1] for path, user in reads] == expected
    _, event = call(ours, "GET", f"keys/brief?wait=true&waitIndex={index + 1}", user=root)
    assert event["action"] == "expire"

    with Client(ours.endpoint) as anybody, pytest.raises(EtcdError, match="user name is empty"):
        anybody.get("/_etcd/v2/auth/users/root")
    password = Path("v3-root.password").read_text().strip()
    assert Path("v3-root.password").stat().st_mode & 0o077 == 0
    with Client(ours.endpoint, user="root", password=password, timeout=60) as client:
        assert client.get("/_etcd/v2/auth/users/root")

    # The members of one cluster must store the same hash of that password.
    ctl("snapshot", "restore", "--from-data-dir", etcd.data, "--data-dir", "second")
    ours.stop()
    users = []
    for data in (ours.data, Path("second")):
        with closing(Environment(store_file(data), readonly=True)) as store:
            users.append(store.table(USER_TABLE))
    assert users[0] == users[1]


def test_converting_one_etcd_directory_for_two_members_gives_identical_v2_ttls(
    etcd: Server, tmp_path: Path
) -> None:
    etcd.start()
    call(etcd, "PUT", "keys/long?value=v&ttl=5000")
    call(etcd, "PUT", "keys/brief?value=v&ttl=1")
    wait_until(lambda: "errorCode" in call(etcd, "GET", "keys/brief")[1], "the expiry")
    etcd.kill()
    urls = {name: f"http://127.0.0.1:{port}" for name, port in (("a", 1), ("b", 2))}
    stored = []
    for name, url in urls.items():
        ctl(
            *("snapshot", "restore", "--from-data-dir", etcd.data, "--data-dir", tmp_path / name),
            *("--name", name, "--initial-advertise-peer-urls", url),
            *("--initial-cluster", ",".join(map("=".join, urls.items()))),
        )
        stored.append(ctl("snapshot", "get", tmp_path / name / "member" / "snap" / "db"))
    assert stored[0] == stored[1]
    assert '"ttl":49' in stored[0]


def test_unreadable_v2_data_fails_the_conversion_unless_skip_v2_is_given(
    etcd: Server, tmp_path: Path
) -> None:
    etcd.flags += ("--snapshot-count=5",)
    etcd.start()
    for number in range(10):
        call(etcd, "PUT", f"keys/{number}?value=v")
    etcd.stop()
    snap = max((etcd.data / "member" / "snap").glob("*.snap"))
    snap.write_bytes(snap.read_bytes().replace(b"Root", b"Boot"))
    new = tmp_path / "new"
    words = ["snapshot", "restore", f"--from-data-dir={etcd.data}", f"--data-dir={new}"]
    _, err, status = run_cli(words, {})
    assert status == 1
    assert f"the keys of the v2 API cannot be converted: {snap} is corrupt" in err.decode()
    assert err.endswith(b"leave them behind with --skip-v2\n")
    assert not new.exists()
    ctl(*words, "--skip-v2")
    assert ctl("snapshot", "get", new / "member" / "snap" / "db") == ""
