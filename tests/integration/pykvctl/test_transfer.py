"""export and import against a server."""

import json

import pytest

from pykvctl.tasks.importing import Import
from pykvd.client import Client, put
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli


@pytest.fixture
def client(server):
    with Client(server.endpoint) as made:
        made.delete("", prefix=True)
        yield made


@pytest.fixture
def cli(server):
    def run(*words, stdin=""):
        out, err, status = run_cli(list(map(str, words)), environment(server), stdin.encode())
        return out.decode(), err.decode(), status

    return run


def stored(client):
    return {pair.key: pair.value for pair in client.range("", prefix=True).kvs}


@pytest.mark.parametrize("form", ["yaml", "json", "jsonl"])
def test_a_revision_comes_back(client, cli, tmp_path, form):
    for start in range(0, 1100, 100):
        client.txn().then(*(put(f"/a/{n}", f"{n:03}") for n in range(start, start + 100))).commit()
    revision = client.put(b"/a/\xff", b"\0\xfe").revision
    before, file = stored(client), tmp_path / f"keys.{form}"
    client.delete("/a/", prefix=True)
    said = cli("export", "/a/", file, f"--rev={revision}")
    assert said == (f"Exported 1101 keys at revision {revision} to {file}\n", "", 0)
    assert cli("import", file)[0].endswith("\n1101 added, 0 changed, 0 deleted, 0 unchanged\n")
    assert stored(client) == before
    assert cli("import", file)[0] == "0 added, 0 changed, 0 deleted, 1101 unchanged\n"


def test_dry_run_and_prune(client, cli):
    for key in ("/a/changed", "/a/old", "/a/same", "/b"):
        client.put(key, "1")
    client.put("/a/lock", "1", lease=client.lease(600))
    before, text = stored(client), "/a/same: 1\n/a/changed: no\n/a/new: 007\n"
    assert "lock" not in cli("export", "/a/")[0]
    assert "/a/lock" in json.loads(cli("export", "/a/", "--with-leased", "-w", "json")[0])
    lines = ['~ "/a/changed"  "1" -> "no"', '+ "/a/new"  "007"', '- "/a/old"  "1"']
    out, err, _ = cli("import", "-", "/a/", "--prune", "--dry-run", stdin=text)
    assert (out.splitlines()[:-1], stored(client)) == (lines, before)
    assert err == "Warning: keys with a lease were not pruned: 1\n"
    out, _, _ = cli("import", "-", "/a/", "--prune", stdin=text)
    assert out.splitlines() == [*lines, "1 added, 1 changed, 1 deleted, 1 unchanged"]
    del before[b"/a/old"]
    assert stored(client) == before | {b"/a/changed": b"no", b"/a/new": b"007"}


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        ("/a/0: 2", "is also in line 1"),
        ("/b: 2", 'is not below "/a/"'),
        ("/a/x: [2]", "must be text"),
        ("/a/x: " + "x" * 1_600_000, "too large"),
    ],
    ids=range(4),
)
def test_a_bad_file_writes_nothing(client, cli, last, reason):
    text = "".join(f"/a/{n}: 1\n" for n in range(300)) + last
    out, err, status = cli("import", "-", "/a/", stdin=text)
    assert (out, status, stored(client)) == ("", 3, {})
    assert err.startswith("Error: -: line 301: ")
    assert reason in err


def test_prune_needs_a_prefix_and_keys(client, cli):
    client.put("/a/k", "1")
    assert cli("import", "-", "--prune", stdin="b: 1")[2] == 128
    assert cli("import", "-", "/a/", "--prune")[2] == 3
    assert stored(client) == {b"/a/k": b"1"}


def test_a_concurrent_write_is_not_overwritten(client, cli, monkeypatch):
    commit = Import._commit

    def after_another_client(self, batch):
        client.put("b", "theirs")
        return commit(self, batch)

    monkeypatch.setattr(Import, "_commit", after_another_client)
    _, err, status = cli("import", "-", stdin="a: 1\nb: 2\n")
    assert (status, "changed by another client" in err) == (1, True)
    assert stored(client) == {b"b": b"theirs"}


def test_pipes_get_decoded_values_only_on_request(client, cli):
    first = client.put("k", "a\nb\n").revision
    client.put("k", "a\nc\n")
    assert cli("diff", first, 0)[0] == '~\t"k"\t"a\\nb\\n"\t"a\\nc\\n"\n'
    assert cli("diff", first, 0, "--keys-only")[0] == '~\t"k"\n'
    assert cli("diff", first, 0, "--decode")[0] == '~ "k"  text, 4 B\n      a\n    - b\n    + c\n'
    assert cli("history", "k", "--decode")[0].endswith("\ttext, 4 B\n      a\n    - b\n    + c\n")
    assert cli("history", "k", "--keys-only")[0].endswith("\tPUT\t2\tvalue\n")
    assert cli("undo", "k", "--dry-run", "--keys-only")[0].endswith('"k" restored\n')
