"""export and import against a server."""

import json
import os
import resource
import signal
import subprocess
import sys
from base64 import b64encode

import pytest

from pykvctl.tasks.guarded_writer import GuardedWriter
from pykvd.client import Client, put
from pykvd.client.errors import RequestTooLarge
from tests.harness import PYKVD, old_queues, running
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


@pytest.mark.in_ci("pykvd-*")
@pytest.mark.parametrize("form", ["yaml", "json", "jsonl"])
def test_importing_an_export_restores_the_keys_of_its_revision(client, cli, tmp_path, form):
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


def test_export_warns_that_the_leased_keys_in_its_file_will_never_expire(client, cli):
    client.put("/a/flag", "1")
    assert cli("export", "/a/", "--with-leased")[1:] == ("", 0)
    client.put("/a/session", "1", ttl=600)
    warning = "Warning: exported keys with a lease: 1; after an import they never expire\n"
    assert cli("export", "/a/", "--with-leased")[1:] == (warning, 0)
    assert "never expire" not in cli("export", "/a/")[1]


def test_import_prune_deletes_unleased_keys_absent_from_the_file_and_dry_run_only_lists_them(
    client, cli
):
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
        ("/a/x: #ff0000", "put the value into quotes"),
        ("/a/x: " + "x" * 1_600_000, "too large"),
    ],
    ids=range(5),
)
def test_importing_a_file_with_a_bad_last_line_names_the_line_and_writes_nothing(
    client, cli, last, reason
):
    text = "".join(f"/a/{n}: 1\n" for n in range(300)) + last
    out, err, status = cli("import", "-", "/a/", stdin=text)
    assert (out, status, stored(client)) == ("", 3, {})
    assert err.startswith("Error: -: line 301: ")
    assert reason in err


def test_import_with_prune_refuses_a_missing_prefix_or_empty_input(client, cli):
    client.put("/a/k", "1")
    assert cli("import", "-", "--prune", stdin="b: 1")[2] == 128
    assert cli("import", "-", "/a/", "--prune")[2] == 3
    assert stored(client) == {b"/a/k": b"1"}


@pytest.mark.parametrize("prefix", ["", "/app"])
def test_import_refuses_to_prune_sibling_prefixes_without_the_any_prefix_flag(client, cli, prefix):
    client.put("/app-prod/db", "1")
    words, text = ("import", "-", prefix, "--prune"), "/app/color: blue"
    _, err, status = cli(*words, stdin=text)
    assert (status, "--any-prefix" in err) == (128, True)
    assert stored(client) == {b"/app-prod/db": b"1"}
    assert cli(*words, "--any-prefix", stdin=text)[2] == 0
    assert stored(client) == {b"/app/color": b"blue"}


def test_import_fails_instead_of_overwriting_a_concurrent_write(client, cli, monkeypatch):
    commit = GuardedWriter._commit

    def after_another_client(self, batch):
        client.put("b", "theirs")
        return commit(self, batch)

    monkeypatch.setattr(GuardedWriter, "_commit", after_another_client)
    _, err, status = cli("import", "-", stdin="a: 1\nb: 2\n")
    assert (status, "changed by another client" in err) == (1, True)
    assert stored(client) == {b"b": b"theirs"}


def test_a_long_import_warns_when_it_prunes_keys_that_another_client_just_wrote(
    client, cli, monkeypatch
):
    commit = GuardedWriter._commit

    def after_another_client(self, batch):
        if not self.written:
            client.put_many({"k/399": "theirs", "k/new": "theirs"})
        return commit(self, batch)

    client.put_many({"k/398": "earlier", "k/old": "earlier"})
    monkeypatch.setattr(GuardedWriter, "_commit", after_another_client)
    text = "".join(f"k/{number:03}: v\n" for number in range(400))
    _, err, status = cli("import", "-", "k/", "--prune", stdin=text)
    assert status == 0
    assert 'deleted 2 keys that another client wrote meanwhile, such as "k/399"' in err


@pytest.mark.parametrize("present", [0, 127, 128, 255])
def test_a_long_import_finds_a_present_key_at_either_end_of_a_batch(client, cli, present):
    client.put(f"k/{present:03}", "v")
    out, _, status = cli("import", "-", stdin="".join(f"k/{n:03}: v\n" for n in range(300)))
    assert (status, out.splitlines()[-1]) == (0, "299 added, 0 changed, 0 deleted, 1 unchanged")


def test_a_long_import_needs_no_permission_for_the_keys_between_its_own():
    with running(PYKVD, ["--bcrypt-cost=4"]) as server, Client(server.endpoint) as root:
        for user in ("root", "app"):
            root.auth.add_user(user, "secret")
            root.auth.add_role(user)
            root.auth.grant_role(user, user)
        for prefix in ("a/", "c/"):
            root.auth.grant_permission("app", "readwrite", prefix, prefix=True)
        root.auth.enable()
        text = "".join(f"{folder}/{n}: v\n" for folder in "ac" for n in range(100)).encode()
        out, err, status = run_cli(["--user=app:secret", "import", "-"], environment(server), text)
    assert (status, err) == (0, b"")
    assert out.endswith(b"200 added, 0 changed, 0 deleted, 0 unchanged\n")


def test_an_import_whose_stdout_pipe_is_closed_reports_how_many_keys_it_wrote(client, server):
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "wb") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", "pykvctl", f"--endpoints={server.endpoint}", "import", "-"],
            input="".join(f"k/{number}: v\n" for number in range(400)).encode(),
            stdout=pipe,
            stderr=subprocess.PIPE,
            check=False,
        )
    assert done.returncode == -signal.SIGPIPE
    assert b"stopped after %d keys" % len(stored(client)) in done.stderr


def test_diff_and_history_into_a_pipe_decode_values_only_with_the_decode_flag(client, cli):
    first = client.put("k", "a\nb\n").revision
    client.put("k", "a\nc\n")
    assert cli("diff", first, 0)[0] == '~\t"k"\t"a\\nb\\n"\t"a\\nc\\n"\n'
    assert cli("diff", first, 0, "--keys-only")[0] == '~\t"k"\n'
    assert cli("diff", first, 0, "--decode")[0] == '~ "k"  text, 4 B\n      a\n    - b\n    + c\n'
    assert cli("history", "k", "--decode")[0].endswith("\ttext, 4 B\n      a\n    - b\n    + c\n")
    assert cli("history", "k", "--keys-only")[0].endswith("\tPUT\t2\tvalue\n")
    assert cli("undo", "k", "--dry-run", "--keys-only")[0].endswith('"k" restored\n')


def test_the_json_output_of_get_can_be_imported(client, cli):
    kept = {b"/a/empty": b"", b"/a/\xff": b"\0\xfe"}
    for key, value in kept.items():
        client.put(key, value)
    client.put("/a/lock", "1", lease=client.lease(600))
    get = ("get", "/a/", "--prefix", "-w", "json")
    whole, part, keys = (cli(*get, *more)[0] for more in ([], ["--limit=2"], ["--keys-only"]))
    before = stored(client)
    assert cli("import", "-", "/a/", "--prune", "--with-leased", stdin=part)[2] == 3
    assert "only a part" in cli("import", "-", stdin=part)[1]
    assert "--keys-only" in cli("import", "-", "--with-leased", stdin=keys)[1]
    assert stored(client) == before
    client.delete("/a/", prefix=True)
    assert "lease were left out: 1" in cli("import", "-", stdin=whole)[1]
    assert stored(client) == kept
    assert cli("import", "-", "--with-leased", stdin=whole)[1:] == ("", 0)
    assert stored(client) == before


def test_import_reads_a_consul_kv_export_and_warns_of_dropped_consul_flags(client, cli):
    text = json.dumps([{"key": "app/color", "flags": 42, "value": "Ymx1ZQ=="}], indent="\t")
    _, err, status = cli("import", "-", "", "--to", "/", stdin=text)
    assert (err, status) == ("Warning: keys whose Consul flags were dropped: 1\n", 0)
    assert stored(client) == {b"/app/color": b"blue"}


def test_import_with_the_to_flag_writes_and_prunes_under_the_new_prefix(client, cli):
    for key in ("/prod/old", "/test/old"):
        client.put(key, "1")
    before, text = stored(client), "/prod/host: db"
    for words in (
        ["/prod/", "--to="],
        ["/prod/", "--to=/test"],
        ["/prod", "--to=/test", "--prune"],
        ["--to=/test/"],
    ):
        assert cli("import", "-", *words, stdin=text)[2] in {3, 128}
    assert stored(client) == before
    assert cli("import", "-", "/prod/", "--to=/test/", "--prune", stdin=text)[2] == 0
    assert cli("import", "-", "/prod/", "--to=", "--any-prefix", stdin=text)[2] == 0
    assert stored(client) == {b"/prod/old": b"1", b"/test/host": b"db", b"host": b"db"}


def test_import_accepts_the_largest_value_that_put_accepts_and_refuses_one_byte_more(
    server, client, cli
):
    size = (1536 << 10) - 25
    if server.kind is PYKVD:  # etcd's limit varies by a byte with the id of the request
        with pytest.raises(RequestTooLarge):
            client.put("k", "x" * (size + 1))
    client.put("k", "x" * size)
    words = ("import", "-", "--keys-only")
    assert cli(*words, stdin=f"a: 1\nk: {'y' * (size + 1)}")[2] == 3
    assert cli(*words, stdin=f"a: 1\nk: {'y' * size}")[1:] == ("", 0)
    assert stored(client) == {b"a": b"1", b"k": b"y" * size}


#: A value of this size fits a Put, but not a Txn that also compares its key.
NEAR_LIMIT = (1536 << 10) - 28


@pytest.mark.parametrize(
    "theirs", [b"theirs", b"z" * NEAR_LIMIT, None], ids=["put", "large", "del"]
)
def test_import_of_a_value_too_large_for_a_txn_keeps_a_concurrent_change(
    client, cli, monkeypatch, theirs
):
    call = GuardedWriter._call

    def after_another_client(self, method, request):
        if method.path.endswith("/Put") and request.value.startswith(b"y"):
            client.put("k", theirs) if theirs else client.delete("k")
        return call(self, method, request)

    client.put("k", "old")
    monkeypatch.setattr(GuardedWriter, "_call", after_another_client)
    _, err, status = cli("import", "-", "--keys-only", stdin=f"k: {'y' * NEAR_LIMIT}")
    assert (status, "changed by another client" in err) == (1, True)
    assert stored(client) == ({b"k": theirs} if theirs else {})


def test_import_refuses_a_yaml_export_that_was_cut_off_and_prunes_nothing(client, cli):
    pairs = {b"/app/a": b"1", b"/app/b": b"2"}
    client.put_many(pairs)
    cut = cli("export", "/app/")[0].partition("/app/b")[0]
    _, err, status = cli("import", "-", "/app/", "--prune", stdin=cut)
    assert (status, "is cut off" in err) == (3, True)
    assert stored(client) == pairs


ALL, CONSUL_END = "101 added", '{"key":"a","flags":0,"value":""}]'


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the limit on memory is Linux's")
@pytest.mark.parametrize(
    ("start", "item", "end", "said"),
    [
        ('{"header":{},"kvs":[', '{{"key":"{key}","value":"{value}"}},', '{"key":"YQ=="}]}', ALL),
        ("[", '{{"key":"{key}","flags":0,"value":"{value}"}},', CONSUL_END, ALL),
        ("{", '"{key}":"{value}",', '"a":""}', ALL),
        ('{"a":"', "{value}\\n", '"}', "line 1: the value is too large"),
        ("a: ", "{value}", "", "line 1: the value is too large"),
    ],
    ids=["etcdctl", "consul", "json", "one JSON value", "one YAML value"],
)
@pytest.mark.usefixtures("client")
def test_importing_a_file_with_a_single_100_mb_line_takes_little_memory(
    server, tmp_path, start, item, end, said
):
    path = tmp_path / "keys"
    with path.open("w") as file:
        file.write(start)
        for n in range(100):
            file.write(item.format(key=b64encode(b"%d" % n).decode(), value="eHh4" * 250_000))
        file.write(end)
    words = ["--endpoints", server.endpoint, "import", path, "--dry-run", "--keys-only"]
    done = subprocess.run(
        [sys.executable, "-m", "pykvctl", *words],
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (150 << 20, 150 << 20)),
        capture_output=True,
        text=True,
        check=False,
    )
    path.unlink()
    assert said in (done.stdout + done.stderr).splitlines()[-1]


def test_importing_an_empty_file_warns_that_it_has_no_keys(cli):
    assert cli("import", "-")[1:] == ("Warning: - has no keys\n", 0)


# Each case has a prefix of its own, because `undo` would list the deletions of other tests too.
@pytest.mark.parametrize(("top", "deleted"), [("/old/", "/old/jobs/"), ("/older/", "/older/")])
def test_export_and_import_warn_that_delayed_jobs_of_old_releases_will_become_available_at_once(
    client, cli, server, top, deleted
):
    shop = client.namespace(top)
    queue = shop.queue("jobs")
    shop.put("jobs/data", "no job")
    job = old_queues.put_delayed(shop, b"jobs", "tomorrow").decode()
    text, warning, _ = cli("export", f"{top}jobs/")
    assert warning.endswith(f'lose their delays, and can run at once: 1, such as "{top}{job}"\n')
    assert cli("import", "-", stdin=text)[1] == ""
    client.delete(deleted, prefix=True)
    assert warning in cli("undo", deleted, "--prefix", "--dry-run")[1]
    assert cli("import", "-", "--dry-run", stdin=text)[1] == warning
    assert cli("import", "-", stdin=text)[1] == warning
    assert queue.counts().waiting == 1


def test_an_exported_queue_is_imported_with_its_delays_and_without_a_warning(client, cli):
    queue = client.queue("/copied/jobs")
    queue.put_many(["running", "waiting"])
    queue.put("tomorrow", delay=86_400)
    with queue.claim():
        text = cli("export", "/copied/")[0]
    client.delete("/copied/", prefix=True)
    assert cli("import", "-", stdin=text)[1:] == ("", 0)
    assert queue.counts() == (2, 0, 1, 0)
    assert {queue.get(30), queue.get(30)} == {b"running", b"waiting"}
