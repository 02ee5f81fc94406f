"""What `pykvd` and `make run` show a person, and that everyone else gets the log."""

import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from pykvd.common.version import VERSION
from pykvd.config.catalog import OPTIONS
from pykvd.config.usage import COMMON
from tests.harness.certificates import CertificateAuthority
from tests.harness.ports import free_port
from tests.harness.screen import on_screen, shown

READY = "ready to serve client requests"
MAKE = ["make", "-f", str(Path(__file__).parents[3] / "Makefile")]


def server(clients="http://127.0.0.1:0", *flags):
    advertised = clients.replace("0.0.0.0", "localhost")
    return [
        *("pykvd", f"--listen-peer-urls=http://127.0.0.1:{free_port()}"),
        *(f"--listen-client-urls={clients}", f"--advertise-client-urls={advertised}", *flags),
    ]


def row(label, text):
    return re.search(rf"^  {label} +(.*)", text, re.MULTILINE)[1]


def paste(command, **settings):
    return shown(["sh", "-c", f"{command} --command-timeout=60s"], **settings)


def test_the_start_screen_shows_the_data_directory_console_and_a_working_command(tmp_path):
    with on_screen(server(), cwd=tmp_path) as screen:
        text = screen.until(READY)
        assert text.startswith(f"pykvd {VERSION} ")
        assert '{"' not in text
        assert row("Data", text) == str(tmp_path / "default.etcd")
        assert row("Console", text) == row("Address", text) + "/ui"
        with urllib.request.urlopen(row("Console", text)) as page:
            assert b"<html" in page.read()
        assert paste(row("Try", text)) == "OK\n"


def test_start_screen_suggests_the_kill_command_if_ctrl_c_cannot_reach_the_server(tmp_path):
    with on_screen(server(), cwd=tmp_path) as screen:
        screen.until(f"`kill {screen.process.pid}` stops it")


@pytest.mark.parametrize("kind", ["socket", "several", "auto-tls", "certificate", "variable"])
def test_the_start_screens_suggested_command_works_from_another_directory(kind, tmp_path):
    pair = CertificateAuthority(tmp_path).issue("server")
    words = {
        "socket": server("unix://s"),
        "several": server("https://127.0.0.1:0,http://localhost:0", "--auto-tls"),
        "auto-tls": server("https://127.0.0.1:0", "--auto-tls"),
        "certificate": server(
            f"https://127.0.0.1:{free_port()}",
            f"--cert-file={pair.cert.relative_to(tmp_path)}",
            f"--key-file={pair.key}",
        ),
        "variable": server(),
    }[kind]
    environ = {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{free_port()}"} if kind == "variable" else {}
    with on_screen(words, environ, cwd=tmp_path) as screen:
        text = screen.until(READY)
        assert paste(row("Try", text), environ=environ) == "OK\n"
        assert ("Console" in text) == (kind != "socket")


def test_the_start_screen_omits_the_web_console_if_it_is_disabled(tmp_path):
    with on_screen([*server(), "--enable-ui=false"], cwd=tmp_path) as screen:
        assert "Console" not in screen.until(READY)


def test_the_start_screen_prints_plain_warnings_and_suggests_a_login_once_auth_is_on(tmp_path):
    with on_screen(server(), cwd=tmp_path) as screen:
        pykvctl = f"pykvctl --endpoints {row('Address', screen.until(READY))}"
        paste(f"{pykvctl} user add root:secret")
        paste(f"{pykvctl} auth enable")
        paste(f"{pykvctl} get k --user 'a\x1b[2Jb:wrong'", status=2)
        text = screen.until("request denied")
        assert re.search(r"^\d\d:\d\d:\d\d warning: request denied", text, re.MULTILINE)
        assert "\x1b" not in text
    with on_screen(server(), cwd=tmp_path) as screen:
        assert paste(f"{row('Try', screen.until(READY))} --password secret") == "OK\n"


def test_a_member_with_an_unreachable_join_address_prints_that_it_waits_for_a_cluster(tmp_path):
    words = [*server(), f"--join=127.0.0.1:{free_port()}", "--bootstrap-expect=3"]
    with on_screen(words, cwd=tmp_path) as screen:
        screen.until("waiting for a cluster to join")
    assert READY not in screen.text


@pytest.mark.parametrize("how", ["flag", "variable", "file", "no keyboard"])
def test_a_log_option_or_non_interactive_stdin_gives_json_logs_instead_of_the_start_screen(
    how, tmp_path
):
    words = server()
    settings = "".join(f"{word[2:].replace('=', ': ')}\n" for word in words[1:])
    (tmp_path / "pykvd.yml").write_text(f"{settings}log-level: info\n")
    words = {
        "flag": [*words, "--log-level=info"],
        "file": ["pykvd", "--config-file=pykvd.yml"],
    }.get(how, words)
    environ = {"ETCD_LOG_FORMAT": "json"} if how == "variable" else {}
    stdin = subprocess.DEVNULL if how == "no keyboard" else None
    with on_screen(words, environ, cwd=tmp_path, stdin=stdin) as screen:
        text = screen.until(f'"msg":"{READY}"')
    assert all(line.startswith('{"level"') for line in text.splitlines())


def test_an_invalid_flag_on_a_terminal_prints_one_plain_error_line(tmp_path):
    text = shown(["pykvd", "--max-request-bytes=0"], 1, cwd=tmp_path)
    assert text == "error: --max-request-bytes must be >0 (set to 0)\n"


def test_the_tcp_gateway_prints_plain_text_log_lines_on_a_terminal():
    words = ["pykvd", "gateway", "start", f"--listen-addr=127.0.0.1:{free_port()}"]
    with on_screen([*words, f"--endpoints=127.0.0.1:{free_port()}"]) as screen:
        assert re.match(r"[\d:]+ ready to proxy", screen.until("ready to proxy client requests"))


@pytest.mark.parametrize("command", ["", "discovery", "gateway start", "grpc-proxy start"])
def test_help_output_of_each_server_command_fits_22_lines_of_80_columns(command):
    lines = shown(["pykvd", *command.split(), "--help"]).splitlines()
    assert len(lines) <= 22
    assert max(map(len, lines)) <= 80


def test_help_points_to_help_all_which_lists_every_server_flag():
    assert COMMON.keys() <= OPTIONS.keys()
    assert "`pykvd --help-all`" in shown(["pykvd", "--help"])
    text = shown(["pykvd", "--help-all"])
    assert [flag for flag in OPTIONS if not re.search(rf"\n  --{flag}\s", text)] == []


def test_make_run_prints_nothing_before_the_servers_start_screen(tmp_path):
    words = [*MAKE, "--old-file=.venv/.run", "run", f"BIN={Path(sys.executable).parent}"]
    words += [f"CLIENT_URL=http://127.0.0.1:{free_port()}"]
    words += [f"FLAGS=--listen-peer-urls http://127.0.0.1:{free_port()}"]
    with on_screen([*words, "--no-print-directory", "SOURCES="], cwd=tmp_path) as screen:
        assert screen.until(READY).startswith(f"pykvd {VERSION} ")


@pytest.mark.parametrize("stamp", [".run", ".test"])
def test_make_prints_a_notice_when_it_installs_pykvd_into_the_venv(stamp, tmp_path):
    (tmp_path / ".venv").mkdir()
    for name in (".venv/.python", "pyproject.toml", "constraints.txt"):
        (tmp_path / name).touch()
    assert "Installing pykvd" in shown([*MAKE, f".venv/{stamp}", "INSTALL=true"], cwd=tmp_path)


@pytest.mark.parametrize(("host", "is_exposed"), [("0.0.0.0", True), ("127.0.0.1", False)])
def test_the_start_screen_notes_an_address_that_is_open_to_other_hosts_without_tls(
    tmp_path, host, is_exposed
):
    with on_screen(server(f"http://{host}:0"), cwd=tmp_path) as screen:
        address = row("Address", screen.until(READY))
        assert address.endswith("(open to other hosts, without TLS)") == is_exposed
