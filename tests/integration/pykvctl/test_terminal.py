"""What people see on a terminal, and that pipes and dumb terminals see plain lines."""

import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pykvctl.tasks.revision_times import QUIET_S
from tests.harness import PYKVD, Server, running
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.relay import relayed
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.screens import in_tmux
from tests.integration.pykvctl.terminals import on_pty
from tests.integration.pykvctl.tmux import Tmux

ESCAPE = b"\x1b["
BAR = "━".encode()


@pytest.fixture(scope="module")
def filled() -> Iterator[Server]:
    """A server with a few changes of a few keys: revision 6."""
    with running(PYKVD) as server:
        for words in ("put os/name linux", "put os/kind unix", "put os/name bsd", "del os/kind"):
            assert run_cli(words.split(), environment(server))[2] == 0
        assert run_cli(["put", "other", "x" * 5000], environment(server))[2] == 0
        yield server


STYLE = re.compile(rb"\x1b\[([0-9;]*)m")
#: Normal, bold and dim.
NO_COLOURS = {b"0", b"1", b"2"}
DRAWN = ["history os/name", "history os/ --prefix", "diff 2 0", "tree", "--help", "help get"]


@pytest.mark.parametrize("line", DRAWN)
def test_output_on_a_terminal_is_coloured(filled: Server, line: str) -> None:
    environ = {k: v for k, v in environment(filled).items() if k not in {"NO_COLOR", "TERM"}}
    assert ESCAPE in on_pty(line.split(), environ)


@pytest.mark.parametrize("line", DRAWN)
@pytest.mark.parametrize("variable", [("TERM", "dumb"), ("TERM", "")], ids=str)
def test_dumb_terminals_get_the_same_plain_output_as_pipes(
    filled: Server, line: str, variable: tuple[str, str]
) -> None:
    environ = environment(filled) | dict([variable])
    piped, _, _ = run_cli(line.split(), environ)
    assert on_pty(line.split(), environ).replace(b"\r\n", b"\n") == piped
    assert ESCAPE not in piped


@pytest.mark.parametrize("line", DRAWN)
def test_the_no_color_variable_removes_colours_but_keeps_the_terminal_layout(
    filled: Server, line: str
) -> None:
    coloured = on_pty(line.split(), environment(filled))
    plain = on_pty(line.split(), environment(filled) | {"NO_COLOR": "1"})
    assert set(STYLE.findall(plain)) <= NO_COLOURS
    assert STYLE.sub(b"", plain) == STYLE.sub(b"", coloured)


def test_doctor_with_no_color_set_still_prints_a_table_without_colours(filled: Server) -> None:
    # On a busy machine the doctor may warn of the disk.
    shown = on_pty(["doctor"], environment(filled) | {"NO_COLOR": "1"}, status=None)
    assert set(STYLE.findall(shown)) <= NO_COLOURS
    assert b"OK" in shown
    assert b"\t" not in shown


def test_history_on_a_narrow_terminal_does_not_truncate_values(filled: Server) -> None:
    environ = {k: v for k, v in environment(filled).items() if k not in {"NO_COLOR", "TERM"}}
    shown = on_pty(["history", "os/name"], environ | {"COLUMNS": "40"})
    assert "…".encode() not in shown
    assert b'"linux"' in shown
    assert b'"bsd"' in shown


def test_get_hashkv_and_version_print_the_same_bytes_on_a_terminal_as_into_a_pipe(
    filled: Server,
) -> None:
    environ = {k: v for k, v in environment(filled).items() if k not in {"NO_COLOR", "TERM"}}
    for line in ("get os/name", "get --prefix os -w json", "endpoint hashkv -w table", "version"):
        shown = on_pty(line.split(), environ).replace(b"\r\n", b"\n")
        assert shown == run_cli(line.split(), environ)[0]


def test_endpoint_status_and_health_on_a_terminal_hint_how_to_resolve_a_nospace_alarm() -> None:
    """On a terminal only: scripts that join both streams see what etcdctl writes."""
    with running(PYKVD, ["--quota-backend-bytes=16777216"]) as server:
        environ = environment(server)
        while run_cli(["put", "big"], environ, b"x" * (1 << 20))[2] == 0:
            pass
        shown = on_pty(["endpoint", "status"], environ | {"TERM": "dumb"})
        hint = b"hint: NOSPACE: the store is at its quota and refuses writes; `pykvctl doctor` "
        assert hint in shown.replace(b"\r\n", b"\n")
        assert run_cli(["endpoint", "status"], environ)[1] == b""
        assert hint in on_pty(["endpoint", "health"], environ, status=1)


def test_an_etcd_v2_flag_fails_with_a_hint_naming_its_v3_replacement() -> None:
    words = ["member", "list", "--peers", "127.0.0.1:1"]
    hint = b"hint: --peers is an etcd v2 flag; use --endpoints"
    assert hint + b"\r\n" in on_pty(words, {"TERM": "dumb"}, status=1)
    _, err, _ = run_cli(words, {})
    assert err.startswith(b"Error: unknown flag: --peers\n")
    assert err.endswith(hint + b"\n")


@in_tmux
def test_top_refreshes_in_place(filled: Server) -> None:
    environ = environment(filled)
    with Tmux(["top", "--interval=200ms"], environ) as terminal:
        first = terminal.until(lambda screen: filled.url in screen, "the first look")
        assert re.search(r"ENDPOINT +ID +LEADER +TERM +INDEX +LAG +REQUESTS/S +DB SIZE", first)
        assert not terminal.cursor_is_shown
        index = int(re.findall(r"true +\d+ +(\d+) +\d+ ", first)[0])
        assert run_cli(["put", "k", "v"], environ)[2] == 0
        after = terminal.until(
            lambda screen: re.search(rf"true +\d+ +{index + 1} ", screen) is not None,
            "the next index",
        )
        assert (after.count("ENDPOINT"), after.count(filled.url)) == (1, 1)
        terminal.press("C-c")
        assert terminal.ended() == 0
        assert terminal.cursor_is_shown


@in_tmux
def test_top_shows_connection_refused_and_keeps_running_when_a_member_dies() -> None:
    with running(PYKVD) as server:
        words = ["top", "--interval=200ms", "--cluster=false"]
        with Tmux(words, environment(server)) as terminal:
            terminal.until(lambda screen: " true " in screen, "the member")
            server.kill()
            terminal.until(lambda screen: "connection refused" in screen, "its end")
            terminal.press("C-c")
            assert terminal.ended() == 0


@in_tmux
def test_an_interactive_watch_accepts_typed_commands_and_exits_on_ctrl_c(filled: Server) -> None:
    environ = environment(filled)
    with Tmux(["watch", "-i"], environ) as terminal:
        terminal.type("watch typed --rev=1 --prefix")
        assert run_cli(["put", "typed", "1"], environ)[2] == 0
        terminal.until(lambda screen: "PUT\ntyped\n1" in screen, "the event")
        terminal.type("get typed")
        terminal.until(lambda screen: "(only support watch)" in screen, "the refusal")
        terminal.type("progress")
        terminal.until(lambda screen: "progress notify: " in screen, "the progress")
        terminal.press("C-c")
        assert terminal.ended() == 130
        assert "Traceback" not in terminal.screen()


@in_tmux
def test_snapshot_save_erases_its_progress_bar_and_restores_the_cursor(
    filled: Server, tmp_path: Path
) -> None:
    file = str(tmp_path / "backup.db")
    with Tmux(["snapshot", "save", file], environment(filled)) as terminal:
        assert terminal.ended() == 0
        screen = terminal.until(lambda shown: "Snapshot saved at" in shown, "the end")
        assert BAR in terminal.written()
        assert BAR.decode() not in screen
        assert terminal.cursor_is_shown
        assert "{" not in screen


@in_tmux
def test_ctrl_c_during_snapshot_save_restores_the_cursor_hidden_by_the_progress_bar(
    tmp_path: Path,
) -> None:
    with running(PYKVD) as server:
        environ = environment(server)
        assert run_cli(["put", "big"], environ, b"x" * 1_000_000)[2] == 0
        passed, ended = 0, threading.Event()

        def hold_up(piece: bytes) -> bytes:
            nonlocal passed
            passed += len(piece)
            if passed > 200_000:
                ended.wait(30)
            return piece

        with relayed(server, hold_up) as endpoint:
            words = ["snapshot", "save", str(tmp_path / "backup.db")]
            with Tmux(words, environ | {"ETCDCTL_ENDPOINTS": endpoint}) as terminal:
                terminal.until(lambda screen: BAR.decode() in screen, "the bar")
                assert not terminal.cursor_is_shown
                terminal.press("C-c")
                assert terminal.ended() == 130
                assert terminal.cursor_is_shown
                assert "Traceback" not in terminal.screen()
            ended.set()
    assert not (tmp_path / "backup.db").exists()


def test_a_slow_prefix_history_shows_a_progress_line_on_a_terminal(filled: Server) -> None:
    def slowly(piece: bytes) -> bytes:
        time.sleep(QUIET_S / 4)
        return piece

    environ = {k: v for k, v in environment(filled).items() if k not in {"NO_COLOR", "TERM"}}
    with relayed(filled, slowly) as endpoint:
        shown = on_pty(["history", "os/", "--prefix"], environ | {"ETCDCTL_ENDPOINTS": endpoint})
    assert b"searching" in shown


@pytest.mark.parametrize(
    "line", ["get k --at {}", "export k --at {}", "revert k/ --at {}", "diff {} 0"]
)
def test_commands_given_a_point_in_time_echo_how_they_parsed_it_only_on_a_terminal(
    filled: Server, line: str
) -> None:
    words = line.format("2025-01-02_14.20").split()
    shown = b'"2025-01-02_14.20" is 2025-01-02 14:20:00 '
    assert shown in on_pty(words, environment(filled), None)
    assert shown not in b"".join(run_cli(words, environment(filled))[:2])


@pytest.mark.parametrize("line", ["backup restore none --data-dir new", "hosts restore"])
def test_a_restore_with_the_at_flag_first_echoes_the_parsed_time_on_a_terminal(
    line: str, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    shown = on_pty([*line.split(), "--at=2025-01-02 14.20"], {}, None)
    assert shown.startswith(b'"2025-01-02 14.20" is 2025-01-02 14:20:00 ')
