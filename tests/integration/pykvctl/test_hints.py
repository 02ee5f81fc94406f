"""A newcomer's mistakes with pykvctl: etcdctl's text and status, and one line of help."""

import io
import re
import shlex
from pathlib import Path

import pytest

import pykvd
from pykvctl.commands import ROOT
from pykvctl.dispatch import run
from pykvctl.terminal.streams import Streams
from tests.harness import PYKVD, running, wait_until
from tests.harness.ports import free_port
from tests.integration.pykvctl.runner import run_cli


class Terminal(io.BytesIO):
    def isatty(self):
        return True


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    config = pykvd.Config(listen_peer_urls=f"http://127.0.0.1:{free_port()}")
    with pykvd.serve(config, data_dir=tmp_path_factory.mktemp("data"), port=0) as server:
        server.client().put("/app/a", "1")
        server.client().put("/folder/", "1")
        yield server


@pytest.fixture
def ctl(member, tmp_path, monkeypatch):
    """Runs a line; returns its status and the lines of standard error."""
    monkeypatch.chdir(tmp_path)

    def call(line, stderr=io.BytesIO, endpoint=member.endpoint, stdin=None):
        streams = Streams(stdin or io.BytesIO(), io.BytesIO(), stderr())
        words = ["--endpoints", endpoint, "--command-timeout=60s", *shlex.split(line)]
        return run(words, streams, {}), streams.stderr.getvalue().decode().splitlines()

    return call


def the_hint(lines):
    [hint] = [each for each in lines if each.startswith("hint: ")]
    return hint


@pytest.mark.parametrize("stderr", [io.BytesIO, Terminal])
@pytest.mark.parametrize(
    ("line", "status", "error", "step"),
    [
        ("backup nightly.db", 1, "unknown command", "`pykvctl snapshot save FILE`"),
        ("member delete X", 1, "unknown command", "`pykvctl member remove ID`"),
        ("put n -5", 1, "unknown shorthand flag: '5' in -5", "`pykvctl put n -- -5`"),
        ("delete k", 1, "unknown command", "`pykvctl del KEY`"),
        ("list", 1, "unknown command", "--prefix --keys-only`"),
        ("status", 1, "unknown command", "`pykvctl endpoint status`"),
        ("health", 1, "unknown command", "`pykvctl endpoint health`"),
        ("restore s.db", 1, "unknown command", "`pykvctl snapshot restore FILE`"),
        ("watch", 128, "bad number of arguments", "`pykvctl watch KEY`"),
        ("get k -w yaml", 4, "unsupported output format", "simple, json, table"),
        ("lease grant 1500ms", 128, "strconv.ParseInt", "whole seconds, bare or with a unit"),
        ("lease grant --ttl 10m", 1, "unknown flag", "`pykvctl lease grant 10m`"),
        ("put a b --lease 10m", 128, "bad lease ID", "--ttl 10m"),
        ("member add n --peer-urls 127.0.0.1:1", 1, "first path segment", "http://127.0.0.1:1"),
        ("member update 1 --peer-urls localhost:1", 1, "URL scheme", "http://localhost:1"),
        ("member remove n3", 128, "strconv.ParseUint", "scripts must give the ID"),
        ("member promote n3", 128, "strconv.ParseUint", "scripts must give the ID"),
        ("move-leader n3", 128, "strconv.ParseUint", "scripts must give the ID"),
        ("put k v --ttl soon", 1, "strconv.ParseInt", "10m"),
        ("put k v --ttl 1500ms", 1, "strconv.ParseInt", "whole"),
        ("compaction 1d", 1, "strconv.ParseInt", "`pykvctl compaction --keep 1d`"),
        ("del k -r", 1, "unknown shorthand flag", "--prefix"),
    ],
)
def test_common_mistakes_print_the_error_followed_by_a_hint_with_the_next_step(
    ctl, stderr, line, status, error, step
):
    got, lines = ctl(line, stderr)
    assert got == status
    assert error in lines[0]
    assert step in the_hint(lines) == lines[-1]
    for command in re.findall("`pykvctl (.*?)`", lines[-1]):
        ROOT.read(shlex.split(command))


@pytest.mark.parametrize(
    ("line", "step"),
    [
        ("hosts aply", "\tapply"),
        ("backup verfy", "\tverify"),
        ("del /app/ \N{EN DASH}prefix", "type --prefix"),
    ],
)
def test_no_hint_is_added_when_the_error_text_already_names_the_remedy(ctl, line, step):
    status, lines = ctl(line)
    assert status
    assert step in "".join(lines)
    assert "hint: " not in "".join(lines)


@pytest.mark.parametrize(
    ("line", "step"),
    [
        ("put greeting hello world", "quotes"),
        ("get /app/", "`pykvctl get /app/ --prefix`"),
        ("get /app/*", "`pykvctl get /app/ --prefix`"),
        ("get /app/* --prefix", "`pykvctl get /app/ --prefix`"),
        ("history /app/", "`pykvctl history /app/ --prefix`"),
        ("history /app/*", "`pykvctl history /app/ --prefix`"),
        ("history /app/* --prefix", "`pykvctl history /app/ --prefix`"),
        ("diff 1 0 /app/", "`pykvctl diff 1 0 /app/ --prefix`"),
        ("diff '1d ago' 0 /app/* --prefix", "`pykvctl diff '1d ago' 0 /app/ --prefix`"),
        ("del '/my app/'", "`pykvctl del '/my app/' --prefix`"),
    ],
)
def test_a_successful_command_prints_its_hint_only_on_a_terminal(ctl, line, step):
    assert ctl(line) == (0, [])
    status, lines = ctl(line, Terminal)
    assert status == 0
    assert step in the_hint(lines)


@pytest.mark.parametrize(
    "line",
    [
        "put k v",
        "get none",
        "get /folder/",
        "get /no/ --prefix",
        "get /x/ /y/",
        "del none",
        "diff 1 1",
        "diff 0 0 /folder/",
        "diff 1 0 /no/ --prefix",
        "history none",
        "history /folder/",
        "history /no/ --prefix",
    ],
)
def test_correctly_used_commands_print_no_hint_on_a_terminal(ctl, line):
    assert ctl(line, Terminal) == (0, [])


@pytest.mark.parametrize("command", ["put", "set"])
def test_put_without_a_value_on_a_terminal_says_that_it_is_waiting_for_stdin(ctl, member, command):
    screen = Terminal()

    class Keyboard(Terminal):
        def read(self, _most=-1):
            assert re.search(b"waiting for the value.*Ctrl-D", screen.getvalue())
            return b"typed"

    assert ctl(f"{command} k", lambda: screen, stdin=Keyboard())[0] == 0
    assert member.client().get("k").value == b"typed"
    assert ctl(f"{command} k", Terminal, stdin=io.BytesIO(b"piped")) == (0, [])
    for line in (f"{command} k v", "put k --ignore-value"):
        assert ctl(line, Terminal, stdin=Terminal()) == (0, [])


def test_snapshot_restore_and_backup_restore_suggest_each_other_for_the_wrong_input(ctl):
    Path("archive").mkdir()
    Path("s.db").touch()
    assert "backup restore" in the_hint(ctl("snapshot restore archive --data-dir new", Terminal)[1])
    assert "snapshot restore" in the_hint(
        ctl("backup restore s.db --latest --data-dir new", Terminal)[1]
    )


def test_move_leader_to_an_unknown_member_suggests_member_list_only_on_a_terminal(ctl):
    assert "`pykvctl member list`" in the_hint(ctl("move-leader 12", Terminal)[1])
    assert "hint" not in "".join(ctl("move-leader 12")[1])


def test_a_refused_login_has_a_hint_only_on_a_terminal(ctl):
    with running(PYKVD, ["--bcrypt-cost=4"]) as server:
        for line in ("user add root:secret", "auth enable"):
            assert ctl(line, endpoint=server.endpoint)[0] == 0
        for line, step in [
            ("get a", "--user NAME"),
            ("queue status a", "--user NAME"),
            ("endpoint health", "--user NAME"),
        ]:
            assert step in the_hint(ctl(line, Terminal, server.endpoint)[1])
            assert "hint" not in "".join(ctl(line, endpoint=server.endpoint)[1])


@pytest.mark.parametrize(("text", "ttl"), [("10m", 600), ("1w1d", 691_200), ("010", 10)])
def test_lease_grant_accepts_a_ttl_with_a_time_unit(member, text, ttl):
    words = ["--endpoints", member.endpoint, "--command-timeout=60s", "lease", "grant", text]
    assert run_cli(words, {})[0].decode().endswith(f" granted with TTL({ttl}s)\n")


@pytest.mark.parametrize("command", ["backup restore", "backup prune", "hosts restore"])
def test_help_lists_the_timeline_flag_that_errors_and_guides_mention(command):
    assert b"  --timeline=" in run_cli([*command.split(), "--help"], {})[0]


def test_watching_a_key_that_ends_in_a_slash_suggests_the_prefix_flag(ctl):
    assert "`pykvctl watch /app/ --prefix`" in ctl("watch /app/ --rev=-1", Terminal)[1][0]


@pytest.mark.parametrize("stderr", [io.BytesIO, Terminal])
@pytest.mark.parametrize("line", ["get k", "watch k", "member list", "endpoint health"])
def test_connecting_to_the_peer_port_gets_a_hint_that_says_so(ctl, member, line, stderr):
    status, lines = ctl(line, stderr, str(member.config.listen_peer_urls[0]))
    assert status
    assert "peer port" in the_hint(lines)


@pytest.mark.parametrize("stderr", [io.BytesIO, Terminal])
@pytest.mark.parametrize("endpoint", ["ap.pykvd", "/srv/my app"])
def test_a_mistyped_directory_as_endpoint_gets_a_no_such_directory_hint(ctl, endpoint, stderr):
    status, lines = ctl("get k --command-timeout=200ms", stderr, endpoint)
    assert status == 1
    assert "missing port in address" in "".join(lines)
    assert "there is no such directory" in lines[-1]


def test_undo_of_a_prefix_deletion_without_the_prefix_flag_suggests_a_working_command(ctl, member):
    assert ctl("put /gone/a 1") == ctl("put /gone/b 2") == ctl("del /gone/ --prefix") == (0, [])
    status, lines = ctl("undo /gone/")
    assert status == 1
    assert re.search(r'"/gone/" is no key. Revision \d+ deleted 2 keys below', the_hint(lines))
    assert not member.client().count("/gone/", prefix=True)
    assert ctl(re.search("`pykvctl (.*)`", lines[-1])[1]) == (0, [])
    assert member.client().count("/gone/", prefix=True) == 2


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        ("put ttl v --ttl 10m", 600),
        ("put ttl v --ttl 1d12h", 129600),
        ("put ttl v --ttl 0x10", 16),
        ("increment ttl --ttl 90s", 90),
        ("set ttl v --ttl 1h", 3600),
    ],
)
def test_commands_that_write_a_key_with_a_ttl_accept_a_time_unit(ctl, member, line, seconds):
    client = member.client()
    client.delete("ttl")
    assert ctl(line)[0] == 0
    assert client.existing_lease(client.get("ttl").lease).info().granted_ttl == seconds


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("snapshot restore", "etcd cannot start on it"),
        ("compaction", "unavailable to `undo`"),
        ("member remove", "A script must give the ID"),
    ],
)
def test_the_help_of_commands_mentions_their_easily_overlooked_behaviour(command, words):
    assert words in " ".join(run_cli([*command.split(), "--help"], {})[0].decode().split())


def test_reading_a_compacted_revision_hints_at_the_oldest_revision_or_a_backup(ctl):
    with pykvd.serve() as server, server.client() as db:
        db.compact([db.put("k", value) for value in "abc"][-1].revision)
        for flag in ("--rev=2", "--at=1d"):
            status, lines = ctl(f"export k out.yaml {flag}", endpoint=server.endpoint)
            assert (status, Path("out.yaml").exists()) == (1, False)
            assert re.search("available revision is 4;.*backup restore", the_hint(lines))
        for line in ("diff 2 0", "diff 0 1d k"):
            assert "available revision is 4;" in the_hint(ctl(line, Terminal, server.endpoint)[1])
        for line in ("export k --rev=2", "get k --rev=2", "diff 2 0", "revert k --rev=2"):
            assert "backup restore" in the_hint(ctl(line, Terminal, server.endpoint)[1])


@pytest.mark.parametrize("line", ["revert a/ --rev=2", "undo a/1", "undo a/ --prefix"])
def test_undo_or_revert_over_a_prefix_quota_suggests_the_prune_flag_not_compaction(ctl, line):
    with pykvd.serve() as server, server.client() as db:
        db.quotas.set("a/", max_keys=2)
        db.put_many({"a/1": "v", "a/2": "v"})
        db.delete("a/", prefix=True)
        db.put_many({"a/3": "v", "a/4": "v"})
        status, lines = ctl(line, endpoint=server.endpoint)
    assert (status, "compaction" in "".join(lines)) == (1, False)
    assert "--prune" in the_hint(lines)
    assert lines[-1].startswith('No room in the quota of "a/"')


def test_a_put_over_the_space_quota_suggests_running_doctor(tmp_path):
    with pykvd.serve(pykvd.Config(quota_backend_bytes=1), data_dir=tmp_path, port=0) as full:
        words = ["put", "k", "v", "--command-timeout=60s"]
        lines = run_cli(words, {"ETCDCTL_ENDPOINTS": full.endpoint})[1].decode().splitlines()
    assert lines[-2] == "Error: etcdserver: mvcc: database space exceeded"
    assert "`pykvctl doctor`" in the_hint(lines)


@pytest.mark.parametrize("line", ["snapshot restore s.db", "backup restore archive --latest"])
def test_a_restore_without_initial_cluster_says_that_it_made_a_single_member(ctl, tmp_path, line):
    config = pykvd.Config(backup_to=str(tmp_path / "archive"))
    with pykvd.serve(config, data_dir=tmp_path / "source", port=0) as source:
        source.client().put("k", "v")
        assert ctl("snapshot save s.db", endpoint=source.endpoint)[0] == 0
        wait_until(lambda: ctl("backup restore archive --latest --data-dir t")[0] == 0, "a backup")
    lines = ctl(f"{line} --data-dir alone", Terminal)[1]
    assert [each for each in lines if "one member" in each] == [the_hint(lines)]
    assert "usual flags" not in the_hint(lines)
    said = "\n".join(ctl(f"{line} --data-dir piped")[1])
    assert "a cluster of one member, default=http://localhost:2380" in said
    assert all(each in said for each in ("--name", "--initial-advertise-peer-urls", "--join"))

    two = "--initial-cluster default=http://localhost:2380,n2=http://n2:2380"
    said = "\n".join(ctl(f"{line} --data-dir first {two}", Terminal)[1])
    assert "one member" not in said
    assert "usual flags" in said


def test_snapshot_restore_hints_how_to_start_on_the_restored_directory(ctl):
    assert ctl("snapshot save s.db")[0] == 0
    assert all(each.startswith("{") for each in ctl("snapshot restore s.db")[1])
    assert "--data-dir" in the_hint(ctl("snapshot restore s.db")[1])
    assert "wrote default.etcd" in the_hint(ctl("snapshot restore s.db --replace", Terminal)[1])

    for flag in ("--bump-revision 1", "--mark-compacted"):
        assert "--bump-revision N" in the_hint(ctl(f"snapshot restore s.db {flag}")[1])

    named = "snapshot restore s.db --name n1 --wal-dir 'my log'"
    flag = re.search(r"--initial-cluster \S+", the_hint(ctl(named)[1]))[0]
    said = the_hint(ctl(f"{named} {flag}", Terminal)[1])
    config = pykvd.Config.from_args(shlex.split(re.search("`pykvd (.*?)`", said)[1]), {})
    with pykvd.serve(config, port=None) as restored:
        assert restored.client().get("/app/a")

    Path("app/daemon").mkdir(parents=True)
    Path("app/daemon/pid").touch()
    said = the_hint(ctl("snapshot restore s.db --data-dir app", Terminal)[1])
    assert "pykvd.open('app')" in said


def test_snapshot_restore_of_a_tiny_file_hints_that_it_is_too_short(ctl):
    Path("tiny").write_text("oops")
    _, said = ctl("snapshot restore tiny")
    assert "Error: seek tiny: invalid argument" in said
    assert "too short" in the_hint(said)


def test_backup_list_with_key_file_hints_that_it_needs_no_key(ctl):
    assert "needs no key" in the_hint(ctl("backup list archive --key-file k")[1])
