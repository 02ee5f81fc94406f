"""Slow commands show a line on a terminal, which never mixes with their output."""

import io
import re
import signal
import sys
import threading
from subprocess import DEVNULL, PIPE, Popen
from types import SimpleNamespace

import pytest

import pykvd
from pykvctl.connection.client import Client
from pykvctl.dispatch import run
from pykvctl.session import Session
from pykvctl.terminal import platforms, progress_line
from pykvctl.terminal.progress_line import ProgressLine
from pykvctl.terminal.streams import Streams
from pykvd.client.services.saving import SnapshotFile
from pykvd.offline import directory
from tests.harness import PYKVD, running, wait_until
from tests.integration.pykvctl import tmux
from tests.integration.pykvctl.relay import relayed
from tests.integration.pykvctl.screens import ERASE, HIDE_CURSOR, SHOW_CURSOR, Terminal, in_tmux
from tests.integration.pykvctl.tmux import Tmux


@pytest.fixture(scope="module")
def filled():
    with running(PYKVD) as server, pykvd.Client(server.endpoint) as client:
        client.put_many({f"k/{number:02}": "v" for number in range(40)})
        yield server


@pytest.fixture
def cli(filled, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(progress_line, "QUIET_S", 0)
    monkeypatch.setattr(progress_line, "REFRESH_S", 0.001)

    def call(line, stdout, stderr, term="xterm"):
        streams = Streams(io.BytesIO(b"k/00: v\nk/new: v\n"), stdout, stderr)
        return run(line.split(), streams, {"ETCDCTL_ENDPOINTS": filled.endpoint, "TERM": term})

    return call


def hold_up(monkeypatch, terminal, name):
    """Let each call of a method wait until the line has been drawn."""
    unary = Client.unary

    def slowly(client, method, *args, **options):
        if method.path.endswith(f"/{name}"):
            terminal.wait_for_refresh()
        return unary(client, method, *args, **options)

    monkeypatch.setattr(Client, "unary", slowly)


@pytest.mark.parametrize(
    ("line", "method", "shown", "left"),
    [
        ("get k/ --prefix", "Range", b"reading: ", rb"(k/\d\d\nv\n){40}"),
        ("get k/ --rev 999", "Range", b"reading: ", rb"Error: .*future revision\n(hint: .*\n)*"),
        ("defrag", "Defragment", b"defragmenting ", rb"Finished .*\n(hint: .*\n)*"),
        ("endpoint hashkv", "HashKV", b"hashing ", rb"\S+, \d+, \d+\n"),
        ("compaction 1 --physical", "Compact", b"compacting: ", rb"compacted revision 1\n"),
        ("export k/ f", "Range", b"exporting: 32 of 40 keys, ", rb"Exported 40 keys .*\n"),
        ("import - --dry-run", "Txn", b"importing: 0 of 2 keys", rb'\S*\+ "k/new".*\n1 added.*\n'),
    ],
)
def test_a_slow_command_shows_a_progress_line_and_erases_it(
    cli, monkeypatch, line, method, shown, left
):
    terminal = Terminal()
    hold_up(monkeypatch, terminal, method)
    cli(line, terminal, terminal)
    assert ERASE + shown in terminal.getvalue()
    assert re.fullmatch(left, terminal.screen())


def test_a_slow_offline_defrag_shows_a_progress_line_and_erases_it(cli, monkeypatch):
    terminal, defragment = Terminal(), directory.defragment

    def slowly(*args):
        terminal.wait_for_refresh()
        return defragment(*args)

    for line in ("snapshot save s.db", "snapshot restore s.db --data-dir d"):
        assert cli(line, io.BytesIO(), io.BytesIO()) == 0
    monkeypatch.setattr(directory, "defragment", slowly)
    assert cli("defrag --data-dir d", terminal, terminal) == 0
    assert b"defragmenting: " in terminal.getvalue()
    assert b"defragmenting: " not in terminal.screen()


def test_snapshot_save_shows_a_bar_while_fetching_and_a_progress_line_while_syncing(
    cli, monkeypatch
):
    terminal = Terminal()
    publish = SnapshotFile.publish

    def slowly(output):
        terminal.wait_for_refresh()
        publish(output)

    monkeypatch.setattr(SnapshotFile, "publish", slowly)
    assert cli("snapshot save s.db", terminal, terminal) == 0
    assert re.search(rb"(?s)fetching snapshot.*syncing snapshot: .*saved at", terminal.getvalue())
    assert b"syncing" not in terminal.screen()


PRINTING = ["get k/ --prefix", "get k/ --prefix --stream -w json", "export k/"]
PRINTING += ["import - --dry-run", "import - --dry-run -w json"]


class Pipe(io.BytesIO):
    def seekable(self):
        return False


@pytest.mark.parametrize(
    ("line", "method"), [("export k/", "Range"), ("import - --dry-run", "Txn")]
)
def test_a_slow_export_or_import_into_a_pipe_shows_a_progress_line(cli, monkeypatch, line, method):
    terminal = Terminal()
    hold_up(monkeypatch, terminal, method)
    assert cli(line, Pipe(), terminal) == 0
    assert re.search(rb"porting: \d+ of \d+ keys", terminal.getvalue())


@pytest.mark.parametrize(
    ("line", "kind"), [*((line, Terminal) for line in PRINTING), ("get k/ --prefix", Pipe)]
)
def test_the_progress_line_is_erased_before_output_is_written(cli, monkeypatch, line, kind):
    terminal, plain = Terminal(), kind()
    running_lines = []

    def refresh_at_each_write(progress):
        running_lines.append(progress)

    monkeypatch.setattr(ProgressLine, "_start_refreshing", refresh_at_each_write)

    class Watched(kind):
        def write(self, data):
            running_lines[0].refresh()
            assert terminal.screen() == b""
            return super().write(data)

    piped = Watched()
    assert cli(line, piped, terminal) == cli(line, plain, io.BytesIO()) == 0
    assert piped.getvalue() == plain.getvalue() != b""


@pytest.mark.parametrize("line", PRINTING)
def test_pipes_dumb_terminals_and_quick_commands_get_no_progress_line(cli, monkeypatch, line):
    piped, dumb, quick = io.BytesIO(), Terminal(), Terminal()
    assert cli(line, io.BytesIO(), piped) == cli(line, io.BytesIO(), dumb, term="dumb") == 0
    monkeypatch.setattr(progress_line, "QUIET_S", 3600)
    assert cli(line, io.BytesIO(), quick) == 0
    assert piped.getvalue() == dumb.getvalue() == quick.getvalue() == b""


def test_a_warning_erases_the_progress_line_and_the_cursor_stays_visible(monkeypatch):
    monkeypatch.setattr(progress_line, "QUIET_S", 0)
    terminal = Terminal()
    streams = Streams(io.BytesIO(), terminal, terminal)
    ProgressLine(Session(streams, {}, {}), "reading [red]").refresh()
    assert terminal.screen().startswith(b"reading [red]: ")
    assert terminal.getvalue().rfind(SHOW_CURSOR) > terminal.getvalue().rfind(HIDE_CURSOR)
    streams.error_line("Still waiting")
    assert terminal.screen() == b"Still waiting\n"


@in_tmux
def test_a_slow_get_on_a_real_terminal_shows_progress_and_then_only_its_result(filled):
    seen = threading.Event()

    def hold_up_the_pair(piece):
        if b"k/07" in piece:
            seen.wait(60)
        return piece

    with (
        relayed(filled, hold_up_the_pair) as endpoint,
        Tmux(["get", "k/07", "--command-timeout=1m"], {"ETCDCTL_ENDPOINTS": endpoint}) as terminal,
    ):
        terminal.until(lambda screen: re.fullmatch(r"reading: \d+ s", screen), "the line")
        seen.set()
        assert terminal.ended() == 0
        terminal.until(lambda screen: screen == "k/07\nv", "the pair alone")


@pytest.fixture
def stalling(filled, tmp_path):
    """An import whose last comparison gets no answer."""
    file = tmp_path / "keys.yaml"
    file.write_text("".join(f"cut/{number:03}: v\n" for number in range(500)))
    reached, ended = threading.Event(), threading.Event()

    def hold_up_the_last_pair(piece):
        if b"cut/499" in piece:
            reached.set()
            ended.wait(60)
        return piece

    def outcome():
        written = client.count("cut/", prefix=True) - 1
        assert written > 0
        return f"interrupted; at least {written} keys changed; a second run does the rest"

    with pykvd.Client(filled.endpoint) as client, relayed(filled, hold_up_the_last_pair) as relay:
        client.put("cut/499", "old")
        words = ["import", str(file), "--command-timeout=1m", f"--endpoints={relay}"]
        yield SimpleNamespace(words=words, reached=reached, outcome=outcome)
        ended.set()
        client.delete("cut/", prefix=True)


@in_tmux
def test_ctrl_c_during_import_prints_a_warning_and_also_stops_the_calling_shell_script(
    stalling, monkeypatch
):
    script = '"$@"; echo the script goes on'
    monkeypatch.setattr(tmux, "PROGRAM", ["bash", "-c", script, "bash", *tmux.PROGRAM])
    with Tmux(stalling.words, {}) as terminal:
        assert stalling.reached.wait(60)
        terminal.until(lambda screen: "importing: " in screen, "the line")
        terminal.press("C-c")
        assert terminal.ended() == 130
        screen = terminal.until(lambda screen: "Warning" in screen, "the warning")
    assert screen.endswith(stalling.outcome())
    assert "importing: " not in screen


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signalled_import_without_a_terminal_reports_its_progress_and_dies_by_the_signal(
    stalling, number
):
    with Popen([*tmux.PROGRAM, *stalling.words], stdout=DEVNULL, stderr=PIPE, text=True) as process:
        assert stalling.reached.wait(60)
        process.send_signal(number)
        assert stalling.outcome() in process.stderr.read()
    assert process.returncode == -number


@in_tmux
def test_the_progress_line_does_not_overwrite_another_programs_prompt(monkeypatch):
    script = '{ printf "Continue? " >&2; read answer; } | "$@"'
    monkeypatch.setattr(tmux, "PROGRAM", ["sh", "-c", script, "sh", *tmux.PROGRAM])
    with Tmux(["snapshot", "status", "-"], {}) as terminal:
        screen = terminal.until(lambda screen: screen.endswith(" s"), "the line")
        assert re.fullmatch(r"Continue\? *\nreading the snapshot: \d+ s", screen)


@in_tmux
@pytest.mark.parametrize(
    ("script", "answer"),
    [('"$@"', "False"), ('stty -echo; "$@"', "True"), ('set -m; "$@" & wait', "True")],
)
def test_terminal_busy_check_detects_disabled_echo_or_running_as_a_background_job(
    monkeypatch, script, answer
):
    code = "from pykvctl.terminal.platforms import is_taken; print(is_taken(2))"
    monkeypatch.setattr(tmux, "PROGRAM", ["sh", "-c", script, "sh", sys.executable, "-c", code])
    with Tmux([], {}) as terminal:
        assert terminal.until(bool, "the answer").split()[0] == answer


def test_a_terminal_in_use_by_another_program_gets_no_progress_line(cli, monkeypatch):
    terminal, looks = Terminal(), []
    monkeypatch.setattr(platforms, "is_taken", lambda descriptor: not looks.append(descriptor))
    terminal.fileno = lambda: 2
    terminal.wait_for_refresh = lambda: wait_until(lambda: len(looks) > 2, "refreshes")
    hold_up(monkeypatch, terminal, "Range")
    assert cli("get k/00", io.BytesIO(), terminal) == 0
    assert terminal.getvalue() == b""
