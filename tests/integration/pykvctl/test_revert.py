"""revert against a server, and the commands that it prints."""

import json
import os
import re
import subprocess
import sys

import pytest

from pykvd.client import Client, errors
from tests.harness import PYKVD, running
from tests.harness.releases import REPOSITORY
from tests.integration.client.reverting import MANY, before_second_write, now, spoil, values
from tests.integration.pykvctl.past import Cli, time_that_shows, warned
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


@pytest.fixture
def client(server):
    with Client(server.endpoint) as made:
        made.delete("", prefix=True)
        yield made


@pytest.fixture
def cli(server):
    return Cli(server)


def named(text, ending):
    """The words that a shell makes of the command before `ending`."""
    line = re.search(f"`pykvctl ([^`]*)`{ending}", text)[1]
    shell = subprocess.run(
        ["bash", "-c", f"printf '%s\\0' {line}"], capture_output=True, check=True
    )
    return os.fsdecode(shell.stdout).split("\0")[:-1]


def test_revert_restores_a_prefix_and_reports_each_kind_of_change(client, cli):
    client.put_many({"/a/changed": "1", "/a/gone": "1", "/a/same": "1"})
    good = client.delete("/a/gone").revision - 1
    client.put_many({"/a/changed": "2", "/a/new": "2", "/b": "2"})
    start = client.put("/a/session", "", ttl=600).revision
    words = "revert", "/a/", f"--rev={good}", "--keys-only"
    report = f"""~ "/a/changed"
+ "/a/gone"
reverted to revision {good}: 1 added, 1 changed, 0 deleted, 1 unchanged
kept 1 newer key, which --prune deletes
skipped 1 key with a TTL or lease
"""
    assert cli(*words, "--dry-run") == report.replace("reverted", "would revert")
    back = f"`pykvctl revert /a/ --rev {start} --prune` undoes this and all later writes\n"
    assert warned(cli, *words) == (report + back, "", 0)
    found = json.loads(cli(*words, "--prune", "-w", "json"))
    assert [each["type"] for each in found["changes"]] == ["removed"]
    assert [found[name] for name in ("to", "deleted", "leased", "skipped")] == [good, 1, 1, []]
    assert found["take_back"] == f"pykvctl revert /a/ --rev {start + 1}"
    assert list(values(client)) == [b"/a/changed", b"/a/gone", b"/a/same", b"/a/session", b"/b"]


def test_revert_on_a_terminal_summarises_kept_and_skipped_keys_and_how_to_undo(client, cli):
    good = client.put("/a/changed", "1").revision
    client.put_many({"/a/changed": "2", "/a/new": "2"})
    client.put_many({"/a/x": "", "/a/y": ""}, ttl=600)
    start = now(client)
    shown = on_pty(["revert", "/a/", f"--rev={good}"], {**cli.environ, "TERM": "xterm"})
    assert shown.decode().splitlines()[-3:] == [
        "kept 1 newer key, which --prune deletes",
        "skipped 2 keys with a TTL or lease",
        f"`pykvctl revert /a/ --rev {start}` undoes this, and overwrites later changes",
    ]


@pytest.mark.parametrize("prefix", [b"", b"app", b"-x/", b"it's $a/", b"\xff\n", "é".encode()])
def test_the_undo_command_that_revert_prints_restores_the_previous_state(client, server, prefix):
    client.put_many({prefix + b"changed": "1", prefix + b"gone": "1"})
    then, good = values(client), client.delete(prefix + b"gone").revision - 1
    client.put_many({prefix + b"changed": "2", prefix + b"new": "2"})
    before = values(client)
    flags = f"--endpoints={server.endpoint}", f"--rev={good}", "--prune", "--any-prefix"
    out, _, status = run_cli(["revert", *flags, "--", os.fsdecode(prefix)], {})
    assert (status, values(client)) == (0, then)
    back = named(out.decode(), " undoes this")
    assert server.endpoint in back
    assert (run_cli(back, {})[2], values(client)) == (0, before)


def test_the_undo_command_that_revert_prints_lacks_the_login_in_an_endpoints_url(client, server):
    good = client.put("/a/changed", "1").revision
    client.put("/a/changed", "2")
    endpoints = f"--endpoints=http://root:secret@{server.endpoint}"
    out = run_cli(["revert", "/a/", f"--rev={good}", endpoints], {})[0]
    assert named(out.decode(), " undoes this")[-1] == f"http://{server.endpoint}"


@pytest.mark.parametrize("failure", [KeyboardInterrupt, errors.DeadlineExceeded])
def test_an_interrupted_revert_prints_working_commands_to_finish_or_undo_it(
    client, cli, monkeypatch, failure
):
    def fail():
        raise failure

    good = spoil(app := client.namespace("/a/"))
    before_second_write(monkeypatch, fail)
    _, err, status = warned(cli, "revert", "/a/", f"--rev={good}")
    assert status != 0
    assert f"at least {list(values(app).values()).count(b'good')} keys are reverted" in err
    cli(*named(err, " does the rest"))
    assert values(app) == MANY
    cli(*named(err, " undoes this"))
    assert values(app) == dict.fromkeys(MANY, b"bad")


def test_revert_fails_rather_than_overwrite_a_key_that_another_client_writes_meanwhile(
    client, cli, monkeypatch
):
    good = spoil(app := client.namespace("/a/"))
    before_second_write(monkeypatch, lambda: app.put("200", "theirs"))
    _, err, status = warned(cli, "revert", "/a/", f"--rev={good}")
    assert (status, '"/a/200"' in err, values(app)) == (1, True, MANY | {b"200": b"theirs"})
    assert "counters go back" in err
    cli(*named(err, ", which discards them"))
    assert values(app) == MANY


TENANTS = dict.fromkeys([b"/t/1", b"/t/1/plan", b"/t/10/a", b"/t/10/b", b"/t/11/plan"], b"good")
NEIGHBOURS = '3, in "/t/10/", "/t/11/"; "/t/1/" leaves them out'


@pytest.mark.parametrize(("flags", "status"), [([], 128), (["--dry-run"], 0)], ids=str)
def test_revert_in_a_script_changes_nothing_if_sibling_prefixes_would_change(
    client, cli, flags, status
):
    good = spoil(client, TENANTS)
    newest = now(client)
    _, err, code = warned(cli, "revert", "/t/1", f"--rev={good}", *flags)
    assert (code, NEIGHBOURS in err, now(client)) == (status, True, newest)


def test_revert_in_a_script_accepts_a_prefix_whose_siblings_would_not_change(client, cli):
    client.put_many(TENANTS)
    good = now(client)
    client.put_many({"/t/1": "bad", "/t/1/plan": "bad", "/t/10/newer": "good"})
    assert warned(cli, "revert", "/t/1", f"--rev={good}")[1:] == ("", 0)
    assert values(client) == TENANTS | {b"/t/10/newer": b"good"}


def test_any_prefix_reverts_sibling_prefixes_and_is_passed_on_to_the_undo_command(client, cli):
    good = spoil(client, TENANTS)
    out, err, status = warned(cli, "revert", "/t/1", f"--rev={good}", "--any-prefix")
    assert (err, status, values(client)) == ("", 0, TENANTS)
    cli(*named(out, " undoes this"))
    assert set(values(client).values()) == {b"bad"}


@pytest.mark.parametrize(("typed", "status"), [(b"yes\n", 0), (b"\n", 1), (b"\x04", 1)])
def test_revert_on_a_terminal_asks_before_it_touches_sibling_prefixes(client, cli, typed, status):
    good = spoil(client, TENANTS)
    shown = on_pty(["revert", "/t/1", f"--rev={good}"], cli.environ, status, typed)
    assert shown.decode().count(NEIGHBOURS) == 1
    assert set(values(client).values()) == {b"bad" if status else b"good"}


@pytest.mark.parametrize("words", ["/t/1 --any-prefix", "/t/1 --dry-run", "/t/1/", "/t/10"])
def test_revert_skips_its_prompt_given_dry_run_or_any_prefix_flags_or_no_affected_siblings(
    client, cli, words
):
    client.put("/t/100/intact", "good")
    good = spoil(client, TENANTS)
    shown = on_pty(["revert", f"--rev={good}", *words.split()], cli.environ, typed=b"\n")
    assert b"Type yes" not in shown


@pytest.mark.parametrize("lost", [b"/t/1/plan", b"/t/1", b"/t/10/a"])
def test_the_undo_command_printed_by_revert_covers_sibling_prefixes_only_if_the_revert_did(
    client, cli, lost
):
    client.put_many(TENANTS)
    good = client.delete(lost).revision - 1
    out, _, _ = warned(cli, "revert", "/t/1", f"--rev={good}", "--any-prefix")
    client.put("/t/10/order", "new")
    cli(*named(out, " undoes"))
    assert (client.get(lost), bool(client.get("/t/10/order"))) == (None, lost == b"/t/1/plan")


@pytest.mark.parametrize("prefix", ["carts/", "-it's/"])
def test_revert_skips_leased_keys_and_prints_working_commands_to_restore_them(
    client, cli, monkeypatch, tmp_path, prefix
):
    monkeypatch.chdir(tmp_path)
    app = client.namespace(prefix)
    app.put_many(dict.fromkeys("abcd", "good"), ttl=600)
    had, words = values(app), ("revert", f"--rev={now(app)}", "-w", "json", "--", prefix)
    app.put_many(dict.fromkeys("ab", "bad"), ttl=600)
    app.delete("c")
    out, err, status = warned(cli, *words)
    counts = [json.loads(out)[f"leased{each}"] for each in ("", "_changed", "_missing")]
    assert (status, counts, "2 changed and 1 missing" in err) == (0, [4, 2, 1], True)
    cli(*named(err, ", keep only the damaged keys"))
    cli(*named(err, ". That overwrites"))
    assert (values(app), bool(app.get("a").lease), warned(cli, *words)[1]) == (had, True, "")


@pytest.mark.parametrize(
    ("words", "text", "status"),
    [
        (["--rev=1"], "needs one argument", 128),
        (["/a/"], "pykvctl history /a/ --prefix", 128),
        (["/a/", "--rev=-1"], "positive revision", 128),
        (["/a/", "--rev=1", "--at=1m"], "choose one", 128),
        (["/a/", "--at=soon"], "bad time", 128),
        (["/a/", "--at=9999-01-01"], "in the future", 128),
        (["/a/", "--rev=999999999"], "Error: revision 999999999 is in the future", 1),
        (["", "--rev=1"], "reverts the whole store", 128),
        (["/a", "--rev=1"], "--any-prefix", 128),
        (["/a/", "--rev=1", "-w", "table"], "not supported", 4),
    ],
)
def test_revert_with_invalid_arguments_fails_and_writes_nothing(client, cli, words, text, status):
    newest = client.put("/a/k", "v").revision
    out, err, code = warned(cli, "revert", "--prune", *words)
    assert (out, text in err, code, now(client)) == ("", True, status, newest), err


def test_revert_to_a_time_works_until_compaction_and_then_suggests_a_backup():
    with running(PYKVD) as server:
        cli = Cli(server)
        cli("put", "k", "good")
        moment = time_that_shows(cli, "good")
        cli("put", "k", "bad")
        cli("revert", "k", "--at", moment)
        assert cli("get", "k") == "k\ngood\n"
        cli("compaction", "4")
        for flag in (f"--at={moment}", "--rev=2"):
            hint, _ = cli.fails("revert", "k", flag)
            assert re.search("available revision is 4:.*`pykvctl backup restore --into`", hint)


def test_reverting_100_mb_of_values_takes_little_extra_memory():
    """In a process of its own, because tracemalloc does not see protobuf's messages."""
    program = """
import sys
from tests.integration.pykvctl.runner import run_cli
assert run_cli(sys.argv[1:], {})[2] == 0
print(open("/proc/self/status").read())
"""

    def peak_mb(prefix):
        words = [f"--endpoints={server.endpoint}", "--command-timeout=60s", "--keys-only"]
        words = [sys.executable, "-c", program, "revert", prefix, f"--rev={good}", *words]
        status = subprocess.run(words, capture_output=True, text=True, check=True, cwd=REPOSITORY)
        return int(re.search(r"VmHWM:\s*(\d+)", status.stdout)[1]) / 1000

    with running(PYKVD) as server, Client(server.endpoint, timeout=60) as db:
        good = spoil(db, {f"big/{number}": bytes(100_000) for number in range(1000)} | {"k": ""})
        assert peak_mb("big/") - peak_mb("k") < 50
        assert db.get("big/999").value == bytes(100_000)
