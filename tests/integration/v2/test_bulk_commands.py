"""The v2 API goes on working after a v3 command has changed many of its keys at once."""

import json
import re

import pytest

import pykvd
from pykvd.client import put
from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl.runner import run_cli
from tests.integration.v2.exchanges import Watch, ask, wait_for_expiry

#: More changes than v2 keeps events of, so that every event's key is written again.
LAP = 1001


@pytest.fixture
def server(tmp_path):
    flags = ["--enable-v2", f"--backup-to={tmp_path / 'archive'}", "--backup-lag=100ms"]
    with running(PYKVD, [*flags, "--unsafe-no-fsync"]) as server:
        yield server


@pytest.fixture
def client(server):
    with pykvd.Client(server.endpoint) as client:
        yield client


def ctl(server, *words):
    _, errors, status = run_cli([*map(str, words)], {"ETCDCTL_ENDPOINTS": server.endpoint})
    assert status == 0, errors


def write(server, key, form="value=x", method="PUT"):
    """Returns the index of the change."""
    answer = ask(server, method, f"/v2/keys/{key}", form)
    assert answer.status in (200, 201), answer.text
    return answer.fields["node"]["modifiedIndex"]


def exists(server, key):
    return ask(server, "GET", f"/v2/keys/{key}").status == 200


def revision(client):
    return client.range("any").revision


def revert(server, _client, _folder, since):
    ctl(server, "revert", "/", "--rev", since)


def undo(server, _client, _folder, _since):
    ctl(server, "del", "/", "--prefix")
    ctl(server, "undo", "/", "--prefix")


def prune(server, _client, folder, _since):
    ctl(server, "import", folder / "all.yaml", "/", "--prune")


def import_anew(server, _client, folder, _since):
    ctl(server, "del", "/", "--prefix")
    ctl(server, "import", folder / "all.yaml")


def restore_into(server, _client, folder, since):
    words = ["--revision", since, "--into", server.endpoint, "--prefix", "/", "--prune"]
    restore = ["backup", "restore", str(folder / "archive"), *map(str, words)]
    wait_until(lambda: run_cli(restore, {})[2] == 0, "the archive to have that revision")


COMMANDS = [revert, undo, prune, import_anew, restore_into]


@pytest.mark.parametrize("command", COMMANDS)
def test_writes_indexes_and_ttls_work_after_a_bulk_command(server, client, tmp_path, command):
    write(server, "queue", "value=first", "POST")
    write(server, "session", "value=x&ttl=3600")
    write(server, "leader", "value=old&ttl=4")
    since = revision(client)
    ctl(server, "export", "/", tmp_path / "all.yaml")
    write(server, "leader", "value=new&ttl=4")
    last = write(server, "heartbeat")

    command(server, client, tmp_path, since)

    with Watch(server, f"/v2/keys/queue?wait=true&recursive=true&waitIndex={last + 1}") as watch:
        assert write(server, "queue", "value=second", "POST") > last
        assert json.loads(watch.line())["node"]["value"] == "second"
    wait_until(lambda: not exists(server, "leader"), "the TTL to end")
    assert exists(server, "session")


def test_a_copy_with_the_keys_of_its_leases_leaves_the_expiry_to_its_source(server, client):
    write(server, "services", "dir=true&ttl=3600")
    write(server, "services/web")
    found = client.range("/", prefix=True)
    client.delete("/", prefix=True)

    # Like `make-mirror`, copy the keys without their leases. The source goes on refreshing the TTL.
    copies = [put(each.key, re.sub(rb'"ttl":\d+', b'"ttl":1', each.value)) for each in found]
    client.txn().then(*copies).commit()
    wait_for_expiry(server)
    assert exists(server, "services/web")

    client.delete("/_etcd/v2/leases/", prefix=True)
    wait_until(lambda: not exists(server, "services"), "the source's expiry to count")


def test_a_directory_keeps_its_children_while_a_slow_copy_has_not_reached_the_leases(
    server, client
):
    write(server, "services", "dir=true&ttl=3600")
    write(server, "services/web")
    found = client.range("/_etcd/v2/keys/", prefix=True)
    client.delete("/", prefix=True)

    copies = [put(each.key, re.sub(rb'"ttl":\d+', b'"ttl":1', each.value)) for each in found]
    client.txn().then(*copies).commit()
    wait_for_expiry(server)

    assert exists(server, "services/web")


def test_an_import_with_roles_neither_lowers_the_index_nor_repeats_events(server, client, tmp_path):
    assert ask(server, "PUT", "/v2/auth/roles/app", '{"role": "app"}').status == 201
    first = write(server, "heartbeat")
    ctl(server, "export", "/", tmp_path / "all.yaml")
    second = write(server, "heartbeat")

    import_anew(server, client, tmp_path, 0)

    third = write(server, "heartbeat")
    with Watch(server, f"/v2/keys/heartbeat?wait=true&stream=true&waitIndex={first}") as watch:
        indexes = [json.loads(watch.line())["node"]["modifiedIndex"] for _ in range(3)]
    assert indexes == [first, second, third] == [first, first + 1, first + 2]


def test_the_index_never_falls_and_every_events_key_can_be_written_after_a_revert(server, client):
    early = revision(client)
    for _ in range(LAP):
        write(server, "heartbeat")
    late = revision(client)
    last = write(server, "heartbeat")

    for since in (late, early):
        ctl(server, "revert", "/", "--rev", since)
        assert int(ask(server, "GET", "/v2/keys/").index) == last
        assert write(server, "heartbeat") == last + 1
        last += 1
    server.stop()
    server.start()

    assert [write(server, "heartbeat") for _ in range(LAP)] == [*range(last + 1, last + 1 + LAP)]


@pytest.mark.parametrize(
    ("path", "body"),
    [("users/app", {"user": "app", "password": "secret"}), ("roles/app", {"role": "app"})],
)
def test_a_removed_user_or_role_can_be_added_again(server, path, body):
    for _ in range(2):
        assert ask(server, "PUT", f"/v2/auth/{path}", json.dumps(body)).status == 201
        assert ask(server, "DELETE", f"/v2/auth/{path}").status == 200
