"""history, diff, undo, tree, get --at: against both servers, except for what only ours can tell."""

import calendar
import json
import os
import re
import time
from collections.abc import Iterator

import pytest

from pykvd.client import Client, errors, txn
from pykvd.client.history.undoing import Undo
from pykvd.common.levels import HIGHEST
from pykvd.common.version import VERSION, build
from tests.harness import ETCD, PYKVD, Kind, running, wait_until
from tests.integration.pykvctl.conftest import installed_kinds
from tests.integration.pykvctl.past import Cli, time_that_shows, warned
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.terminals import on_pty


@pytest.fixture(params=installed_kinds(), ids=lambda kind: kind.name)
def cli(request: pytest.FixtureRequest) -> Iterator[Cli]:
    """Either server, empty."""
    with running(request.param) as server:
        yield Cli(server)


@pytest.fixture
def ours() -> Iterator[Cli]:
    """Our server, empty."""
    with running(PYKVD) as server:
        yield Cli(server)


def write_past(cli: Cli) -> None:
    """Changes of `k` at revisions 2, 3, 4 (the same value), 5 (deleted), 7; of `other` at 6."""
    for words in ("put k 1", "put k 2", "put k 2", "del k", "put other x", "put k 3"):
        cli(*words.split())


PAST = [
    ["2", "PUT", "1", "created", '"1"'],
    ["3", "PUT", "2", "value", '"2"'],
    ["4", "PUT", "3", "nothing", '"2"'],
    ["5", "DELETE", "deleted"],
    ["7", "PUT", "1", "created", '"3"'],
]


def test_history_lists_every_change_of_a_key_as_text_and_json(cli: Cli) -> None:
    write_past(cli)
    assert cli.lines("history", "k") == PAST
    assert cli.lines("history", "k", "--limit=2") == PAST[-2:]
    assert cli("history", "nosuch") == ""
    found = json.loads(cli("history", "k", "-w", "json"))
    assert [change["changed"] for change in found["changes"]] == [
        ["created"],
        ["value"],
        [],
        ["deleted"],
        ["created"],
    ]
    assert (found["key"], found["compactRevision"], found["base"]) == ("aw==", 0, None)
    assert found["changes"][1]["kv"] == {
        "key": "aw==",
        "create_revision": 2,
        "mod_revision": 3,
        "version": 2,
        "value": "Mg==",
    }


@pytest.mark.parametrize(
    ("compacted", "was", "left"),
    [
        (3, 'the key was "2" (version 2, revision 3)', PAST[2:]),
        (6, "the key did not exist then", PAST[4:]),
        (7, 'the key was "3" (version 1, revision 7)', []),
    ],
)
def test_history_begins_with_a_note_that_older_changes_are_compacted(
    cli: Cli, compacted: int, was: str, left: list[list[str]]
) -> None:
    write_past(cli)
    cli("compaction", str(compacted))
    first, *rest = cli.lines("history", "k")
    assert first == [f"# changes up to revision {compacted} are compacted; {was}"]
    assert rest == left
    assert json.loads(cli("history", "k", "-w", "json"))["compactRevision"] == compacted


def test_history_of_a_deleted_key_ends_with_its_deletion_until_compacted(cli: Cli) -> None:
    write_past(cli)
    cli("del", "k")
    assert cli.lines("history", "k") == [*PAST, ["8", "DELETE", "deleted"]]
    cli("compaction", "8")
    assert len(cli("history", "k").splitlines()) == 1


def test_history_lists_all_of_thirty_changes_in_order(cli: Cli) -> None:
    for number in range(30):
        cli("put", "many", str(number))
    assert [int(cells[0]) for cells in cli.lines("history", "many")] == list(range(2, 32))


def test_history_labels_a_put_that_only_attaches_a_lease_as_a_lease_change(cli: Cli) -> None:
    lease = cli("lease", "grant", "1000").split()[1]
    cli("put", "k", "1")
    cli("put", "k", "1", "--lease", lease)
    assert [cells[-2] for cells in cli.lines("history", "k")] == ["created", "lease"]


def test_history_reports_the_wall_clock_time_of_each_change(ours: Cli) -> None:
    before = time.time()
    ours("put", "k", "1")
    change = json.loads(ours("history", "k", "-w", "json"))["changes"][0]
    moment = time.strptime(change["time"], "%Y-%m-%dT%H:%M:%SZ")
    assert before - 2 <= calendar.timegm(moment) <= time.time()


def test_diff_lists_the_keys_that_differ_between_two_revisions(cli: Cli) -> None:
    write_past(cli)
    cli("put", "k/a", "tab\there")
    assert cli("diff", "2", "8").splitlines() == [
        '~\t"k"\t"1"\t"3"',
        '+\t"k/a"\t"tab\\there"',
        '+\t"other"\t"x"',
    ]
    assert cli("diff", "4", "6") == '-\t"k"\t"2"\n+\t"other"\t"x"\n'
    assert cli("diff", "4", "6", "k") == '-\t"k"\t"2"\n'
    assert cli("diff", "2", "0", "k", "--prefix").count("\n") == 2
    assert cli("diff", "2", "0", "k", "l").count("\n") == 2
    assert cli("diff", "2", "0", "o", "--from-key") == '+\t"other"\t"x"\n'
    assert cli("diff", "8", "8") == ""
    found = json.loads(cli("diff", "4", "0", "-w", "json"))
    assert (found["from"], found["to"]) == (4, 8)
    assert [change["type"] for change in found["changes"]] == ["changed", "added", "added"]
    cli("compaction", "5")
    assert cli.fails("diff", "4", "8") == (
        "Error: etcdserver: mvcc: required revision has been compacted",
        1,
    )
    assert cli.fails("diff", "5")[1] == 128
    assert cli.fails("diff", "5", "x")[1] == 128


@pytest.mark.in_ci("pykvd")
def test_diff_and_tree_miss_no_key_across_page_boundaries(cli: Cli) -> None:
    """Pages end at keys that are the beginning of the next one, too."""
    names = [f"n{number:04d}{tail}" for number in range(800) for tail in ("", "a", "b")]
    for start in range(0, len(names), 100):
        puts = "".join(f"put {name} x\n" for name in names[start : start + 100])
        cli("txn", stdin=f"\n{puts}\n\n".encode())
    assert cli("diff", "1", "0").splitlines() == [f'+\t"{name}"\t"x"' for name in names]
    root = json.loads(cli("tree", "-w", "json"))
    assert (root["keys"], root["bytes"]) == (len(names), sum(len(name) + 1 for name in names))


def test_undo_reverts_the_last_change_of_a_key(cli: Cli) -> None:
    write_past(cli)
    cli("put", "k", "4")
    assert cli("undo", "k", "--dry-run") == 'would undo revision 8: "k" = "3"\n'
    assert cli("get", "k") == "k\n4\n"
    assert cli("undo", "k") == 'undid revision 8: "k" = "3"\n'
    assert cli("get", "k") == "k\n3\n"
    assert cli("undo", "k") == 'undid revision 9: "k" = "4"\n'
    assert cli("undo", "other") == 'undid revision 6: "other" deleted\n'
    assert cli("get", "other") == ""
    assert cli("undo", "other") == 'undid revision 11: "other" = "x"\n'
    assert json.loads(cli("undo", "other", "-w", "json"))["undone"] == 12
    assert cli.fails("undo", "nosuch") == ('Error: no change of "nosuch" is left in the history', 1)
    assert cli.fails("undo")[1] == 128


def test_undo_fails_if_the_previous_value_was_compacted(cli: Cli) -> None:
    write_past(cli)
    cli("put", "k", "4")
    cli("compaction", "8")
    text = 'Error: the value of "k" before revision 8 was compacted'
    assert cli.fails("undo", "k") == (text, 1)
    # That a key did not exist before it was created is known without history.
    assert cli("undo", "other") == 'undid revision 6: "other" deleted\n'
    assert cli("get", "k") == "k\n4\n"


def test_undo_restores_a_keys_lease_and_requires_without_lease_if_that_lease_was_revoked(
    cli: Cli,
) -> None:
    lease = cli("lease", "grant", "1000").split()[1]
    cli("put", "k", "leased", "--lease", lease)
    cli("put", "k", "free")
    cli("undo", "k")
    assert "attached keys([k])" in cli("lease", "timetolive", lease, "--keys")
    cli("put", "k", "free")
    cli("lease", "revoke", lease)
    text = 'Error: the lease of "k" has ended; --without-lease restores the key without one'
    assert cli.fails("undo", "k") == (text, 1)
    cli("undo", "k", "--without-lease")
    assert cli("get", "k") == "k\nleased\n"


def test_undo_writes_nothing_if_another_client_changes_the_key_concurrently(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between the look at the key and the transaction, another client writes."""
    cli("put", "k", "1")
    cli("put", "k", "2")
    cli("put", "gone", "1")
    cli("del", "gone")
    last_change = Undo.last_change

    def overtaken(undo, key):
        change = yield from last_change(undo, key)
        cli("put", key.decode(), "later")
        return change

    monkeypatch.setattr(Undo, "last_change", overtaken)
    for key in ("k", "gone"):
        text = f'Error: "{key}" has changed in the meantime; nothing was written'
        assert cli.fails("undo", key) == (text, 1)
        assert cli("get", key) == f"{key}\nlater\n"


def test_undo_with_prefix_restores_deleted_keys_and_skips_keys_changed_since(cli: Cli) -> None:
    for words in ("put /app/a 1", "put /app/b 2", "del /app/ --prefix", "put /app/b later"):
        cli(*words.split())
    assert cli.fails("undo", "/app/")[0].endswith("`pykvctl undo /app/ --prefix`")
    report = """revision 4: 1 of 2 keys below "/app/" restored
skipped "/app/b": it has changed since
"""
    assert cli("undo", "/app/", "--prefix", "--dry-run") == f"would undo {report}"
    assert cli("undo", "/app/", "--prefix") == f"undid {report}"
    assert cli("get", "/app/", "--prefix") == "/app/a\n1\n/app/b\nlater\n"
    again = json.loads(cli("undo", "/app/", "--prefix", "--rev", "4", "-w", "json"))
    assert (again["undone"], again["keys"], len(again["skipped"])) == (4, [], 2)
    assert on_pty(["undo", "/app/", "--prefix", "--rev=4"], cli.environ).splitlines()[1:3] == [
        b"skipped 1 key: already restored",
        b'skipped "/app/b": it has changed since',
    ]
    assert cli.fails("undo", "/app/", "--rev", "4")[1] == 128


def test_undo_prefix_with_several_candidate_deletions_lists_them_and_restores_nothing(
    cli: Cli,
) -> None:
    for key in "abc":
        cli("put", f"/app/{key}", "1")
    for words in ("del /app/ --prefix", "put /app/cursor 1", "del /app/cursor"):
        cli(*words.split())
    out, err, status = run_cli(["undo", "/app/", "--prefix"], cli.environ)
    assert (out, status, cli("get", "/app/", "--prefix")) == (b"", 1, "")
    assert re.sub(r" at \S+Z", "", err.decode()).splitlines()[:3] == [
        'Error: several deletions below "/app/" could be meant; nothing was written:',
        "  revision 5: 3 deleted, 3 still missing: `pykvctl undo /app/ --prefix --rev 5`",
        "  revision 7: 1 deleted, 1 still missing: `pykvctl undo /app/ --prefix --rev 7`",
    ]
    advice = re.search("`pykvctl (.*?)`", err.decode())[1]
    assert "3 of 3 keys" in cli(*advice.split())


def test_undo_of_a_prefix_fails_if_the_leases_of_all_deleted_keys_have_ended(cli: Cli) -> None:
    lease = cli("lease", "grant", "1000").split()[1]
    for words in (f"put /app/a 1 --lease {lease}", "del /app/ --prefix", f"lease revoke {lease}"):
        cli(*words.split())
    line, status = cli.fails("undo", "/app/", "--prefix")
    assert (status, "--without-lease restores them" in line) == (1, True)
    assert "1 of 1 keys" in cli("undo", "/app/", "--prefix", "--without-lease")


@pytest.mark.parametrize(
    ("damage", "status"),
    [
        (["del /p/a --prefix", "del /p/ --prefix"], 1),
        (["del /p/ --prefix", "put /p/a1 default"], 0),
        (["del /p/a1", "del /p/a2", "del /p/b1", "del /p/b2"], 1),
        (["del /p/a1"], 1),
    ],
)
def test_an_incomplete_undo_suggests_a_revert_command_that_finishes_the_job(
    ours: Cli, damage, status
) -> None:
    for key in ("a1", "a2", "b1", "b2"):
        ours("put", f"/p/{key}", "good")
    for words in damage:
        ours(*words.split())
    _, err, code = warned(ours, "undo", "/p/", "--prefix")
    ours(*re.search("`pykvctl (revert .*?)`", err)[1].split(), "--prefix")  # typed by habit
    assert (code, ours("get", "/p/", "--prefix", "--print-value-only")) == (status, "good\n" * 4)


@pytest.mark.parametrize(
    "damage",
    [
        ["del /p/a --prefix", "del /p/b --prefix"],
        ["del /p/a1"],
        ["del /p/ --prefix", "put /p/a1 bad"] * 2,
        ["del /p/ --prefix", "undo /p/ --prefix"],
    ],
)
def test_the_revert_command_suggested_by_undo_includes_the_endpoints_flag(
    ours: Cli, damage
) -> None:
    for words in [*(f"put /p/{key} good" for key in ("a1", "a2", "b1", "b2")), *damage]:
        ours(*words.split())
    given, ours.environ = f"--endpoints {ours.server.endpoint}", {}
    _, err, _ = warned(ours, "undo", "/p/", "--prefix", *given.split())
    assert {given in each for each in re.findall("`pykvctl revert .*?`", err)} == {True}


def test_undo_prefix_skips_a_key_named_after_its_lease_id_and_prints_how_to_restore_it(
    cli: Cli,
) -> None:
    lease = cli("lease", "grant", "1000").split()[1].lstrip("0")
    for words in (f"put /s/{lease} here --lease {lease}", "put /s/k 1", "del /s/ --prefix"):
        cli(*words.split())
    advice = re.search("named after its lease.*`pykvctl (.*)`", cli("undo", "/s/", "--prefix"))
    cli(*advice[1].split())
    assert cli("get", f"/s/{lease}", "--print-value-only") == "here\n"


def test_undo_of_a_compacted_deletion_fails_and_suggests_backup_restore(cli: Cli) -> None:
    for words in ("put /c/1 x", "put /c/2 x", "del /c/ --prefix", "compaction 4"):
        cli(*words.split())
    for more in ([], ["--rev=4"], ["--rev=3"]):
        hint, status = cli.fails("undo", "/c/", "--prefix", *more)
        assert (status, "backup restore" in hint, "--rev" in hint) == (1, True, False)


def test_undo_says_so_when_the_last_put_changed_only_the_keys_ttl_and_not_its_value(
    cli: Cli,
) -> None:
    for words in ("put t v1", "put t v2", "put t v2 --ttl 600"):
        cli(*words.split())
    out, err, _ = warned(cli, "undo", "t")
    assert out == 'undid revision 4: "t" = "v2"\n'
    found = re.search(r"only the expiry.*`pykvctl (.*) \| head -c (\d+) \| pykvctl (.*)`", err)
    cli(*found[3].split(), stdin=cli(*found[1].split()).encode()[: int(found[2])])
    assert cli("get", "t") == "t\nv1\n"
    for words in ("put t bad --ttl 600", "put t bad --ttl 900"):
        cli(*words.split())
    assert cli("undo", "t").splitlines() == [
        'undid revision 7: "t" = "v1"',
        "passed over revision 8, which changed only the expiry",
    ]


def test_undo_that_times_out_midway_prints_a_command_that_restores_the_remaining_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    commit, commits = txn.commit, []

    def failing(*args):
        commits.append(args)
        if len(commits) == 2:
            raise errors.DeadlineExceeded("context deadline exceeded")
        return commit(*args)

    with running(PYKVD) as server, Client(server.endpoint) as db:
        db.put_many({f"/app/{number}": "1" for number in range(200)})
        db.delete("/app/", prefix=True)
        monkeypatch.setattr(txn, "commit", failing)
        _, err, status = warned(cli := Cli(server), "undo", "/app/", "--prefix")
        saved, error = err.splitlines()[:2]
        assert (status, error) == (1, "Error: context deadline exceeded")
        assert saved.startswith("Warning: the old values of 72 keys")
        advice = re.search("at least 128 of 200 keys of revision 3.*`pykvctl (.*)`", err)
        cli(*advice[1].split())
        assert db.count("/app/", prefix=True) == 200


def test_history_of_a_prefix_summarises_the_changes_of_each_revision(cli: Cli) -> None:
    for words in ("put /app/a 1", "put /app/b 2", "put o x", "put /app/a 3", "del /app/ --prefix"):
        cli(*words.split())
    rows = [
        ["2", "1", "0", "0", '"/app/a"'],
        ["3", "1", "0", "0", '"/app/b"'],
        ["5", "0", "1", "0", '"/app/a"'],
        ["6", "0", "0", "2", '"/app/"*'],
    ]
    assert cli.lines("history", "/app/", "--prefix") == rows
    assert cli.lines("history", "", "--prefix", "--limit=1") == rows[-1:]
    cli("compaction", "4")
    compacted = ["# changes up to revision 4 are compacted"]
    assert cli.lines("history", "/app/", "--prefix") == [compacted, *rows[2:]]
    found = json.loads(cli("history", "/app/", "--prefix", "-w", "json"))
    assert (found["compactRevision"], found["changes"][1]["deleted"]) == (4, 2)


def test_tree_prints_key_counts_and_sizes_for_each_prefix(cli: Cli) -> None:
    for key, value in (("a/b/c", "x"), ("a/b/d", "yyyy"), ("a/e", "z"), ("/r//1", "q"), ("a", "")):
        cli("put", key, value)
    assert cli("tree").splitlines() == [
        '""\t5\t26',
        '"/"\t1\t6',
        '"/r/"\t1\t6',
        '"/r//"\t1\t6',
        '"/r//1"\t1\t6',
        '"a"\t1\t1',
        '"a/"\t3\t19',
        '"a/b/"\t2\t15',
        '"a/b/c"\t1\t6',
        '"a/b/d"\t1\t9',
        '"a/e"\t1\t4',
    ]
    assert cli("tree", "a/b", "--depth=1").splitlines() == ['"a/b"\t2\t15', '"a/b/"\t2\t15']
    assert cli("tree", "nosuch") == '"nosuch"\t0\t0\n'
    assert cli.fails("tree", "a", "b")[1] == 128


# Times


def test_get_at_a_time_returns_the_value_that_the_key_had_then(ours: Cli) -> None:
    ours("put", "k", "1")
    between = time_that_shows(ours, "1")
    ours("put", "k", "2")
    time_that_shows(ours, "2")
    assert ours("get", "k", "--at", between) == "k\n1\n"
    assert ours("get", "--prefix", "", "--at", between, "--keys-only") == "k\n\n"
    assert ours("diff", between, "0") == ours("diff", between, "0s") == '~\t"k"\t"1"\t"2"\n'
    assert ours("export", "", "--at", between, "--format=json").split() == ["{", '"k":', '"1"', "}"]
    assert ours.fails("export", "", "--at=1d", "--rev=2")[1] == 128
    assert ours("get", "k", "--at", "1d") == ""
    assert ours("get", "k", "--at", "2020-01-01") == ""
    ours("compaction", "3")
    line, status = ours.fails("get", "k", "--at", "1d")
    assert (status, "is compacted" in line or "was compacted" in line) == (1, True)


@pytest.mark.parametrize(
    ("words", "text", "status"),
    [
        (
            ["--at=yesterday"],
            'bad time "yesterday", expecting an age as 10m or 2d, or a time as 2026-01-01T10:00',
            128,
        ),
        (["--at=9999-01-01"], '"9999-01-01" is in the future', 128),
        (
            ["--at=1d", "--rev=2"],
            "`--at` and `--rev` cannot be set at the same time, choose one",
            128,
        ),
    ],
)
def test_get_refuses_an_invalid_at_time_with_an_error(
    ours: Cli, words: list[str], text: str, status: int
) -> None:
    assert ours.fails("get", "k", *words) == (f"Error: {text}", status)


@pytest.mark.etcd
@pytest.mark.skipif(not ETCD.installed(), reason="etcd is not installed")
def test_get_at_a_time_against_etcd_fails_and_suggests_rev() -> None:
    with running(ETCD) as server:
        cli = Cli(server)
        out, err, status = run_cli(["get", "k", "--at=10m"], cli.environ)
        text = "only pykvd knows the revision of a time, this server does not; use --rev"
        assert (out, err.decode(), status) == (b"", f"Error: {text}\n", 1)


def test_txn_refuses_a_get_with_the_at_flag(ours: Cli) -> None:
    _, err, status = run_cli(["txn"], ours.environ, b"\nget k --at 10m\n\n\n")
    assert (err, status) == (b"Error: invalid txn request: get k --at 10m\n", 3)


@pytest.mark.parametrize("kind", installed_kinds(), ids=lambda kind: kind.name)
def test_top_prints_a_single_sample_and_exits_when_stdout_is_a_pipe(kind: Kind) -> None:
    with running(kind) as server:
        cli = Cli(server)
        title, line = cli("top", "--interval=100ms").splitlines()
        cells = dict(zip(title.split("\t"), line.split("\t"), strict=True))
        assert (cells["leader"], cells["lag"]) == ("true", "0")
        release = (f"{VERSION} {build()}", f"{HIGHEST}") if kind.name == "pykvd" else ("-", "-")
        assert (cells["release"], cells["level"]) == release
        found = json.loads(cli("top", "--interval=100ms", "-w", "json"))
        status = json.loads(cli("endpoint", "status", "-w", "json"))[0]["Status"]
        assert found[0]["id"] == status["header"]["member_id"]
        assert cli("top", "--interval=50ms", "--count=3").count("endpoint\t") == 3
        assert found[0]["requestsPerSecond"] == 0


@pytest.mark.parametrize(
    "line",
    [
        "history k",
        "diff 1 2",
        "undo k",
        "revert k --rev 1",
        "tree",
        "top",
        "get k --at 1m",
        "set k v",
        "ls",
        "rm k",
    ],
)
def test_history_commands_report_an_unreachable_server_and_exit_with_1(line: str) -> None:
    words = ["--endpoints=127.0.0.1:1", "--command-timeout=1s", *line.split()]
    out, err, status = run_cli(words, {})
    assert (out, status) == (b"", 1)
    last = err.decode().splitlines()[-1]
    assert last.startswith("Error: ")
    assert "context deadline exceeded" in last
    assert "connect: connection refused" in err.decode()


def test_history_diff_tree_and_undo_escape_keys_that_are_not_utf8(cli: Cli) -> None:
    key = os.fsdecode(b"k\xff/\x01")
    cli("put", key, os.fsdecode(b"\xfe"))
    assert cli.lines("history", key) == [["2", "PUT", "1", "created", '"\\xfe"']]
    assert cli("diff", "1", "0") == '+\t"k\\xff/\\x01"\t"\\xfe"\n'
    assert cli("tree").splitlines()[1] == '"k\\xff/"\t1\t5'
    assert cli("undo", key) == 'undid revision 2: "k\\xff/\\x01" deleted\n'


def test_compaction_with_keep_retains_the_history_of_the_given_duration(ours: Cli) -> None:
    write_past(ours)
    assert ours("compaction", "--keep=1d") == "nothing to compact\n"
    assert ours.lines("history", "k") == PAST
    wait_until(lambda: ours("get", "k", "--at=0s") == "k\n3\n", "the time of the last write")
    assert ours("compaction", "--keep=0s") == "compacted revision 7\n"
    assert "compacted" in ours.fails("get", "k", "--rev=6")[0]
    for age in ("0s", "1d"):
        assert ours("compaction", f"--keep={age}") == "nothing to compact\n"
    for words in (["--keep=1d", "7"], ["--keep=soon"], ["--keep=-1h"]):
        assert ours.fails("compaction", *words)[1] == 128
