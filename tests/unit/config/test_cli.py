"""The command `pykvd` as a process."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pykvd import Config, cli
from pykvd.cli import run
from pykvd.common import histogram
from pykvd.common.version import API_VERSION, VERSION


def pykvd(*argv: str, **environ: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "pykvd", *argv],
        env=environ,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_version_flag_prints_the_release_api_version_and_build() -> None:
    done = pykvd("--version", **{k: v for k, v in os.environ.items() if k.startswith("PYTHON")})
    assert done.returncode == 0
    assert done.stdout.splitlines()[:2] == [
        f"pykvd Version: {VERSION}",
        f"etcd API Version: {API_VERSION}",
    ]
    compiled = not histogram.__file__.endswith(".py")
    assert done.stdout.splitlines()[4:] == ["Build: compiled" if compiled else "Build: pure"]


@pytest.mark.parametrize("name", ["etcd", "pykvd", "etcd/pykvd"])
def test_only_under_the_name_etcd_the_version_begins_with_etcds_line(name, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", [f"/usr/local/bin/{name}"])
    assert cli.run(["--version"]) == 0
    first = f"etcd Version: {API_VERSION}\n" if name == "etcd" else ""
    assert capsys.readouterr().out.startswith(f"{first}pykvd Version: {VERSION}\n")


@pytest.mark.parametrize("flag", ["-h", "--help"])
def test_help_flag_prints_options_with_their_defaults(flag: str) -> None:
    done = pykvd(flag)
    assert (done.returncode, done.stderr) == (0, "")
    assert "\n  --data-dir ''\n      Data directory; empty means <name>.etcd.\n" in done.stdout
    assert "\n  --max-txn-ops 128\n" in done.stdout


@pytest.mark.parametrize(
    ("flag", "hint"),
    [
        ("--data-dri", "Did you mean --data-dir? `pykvd --help` lists all flags."),
        ("--qqq", "`pykvd --help` lists all flags."),
    ],
)
def test_an_unknown_flag_exits_with_an_error_and_a_hint(flag: str, hint: str) -> None:
    done = pykvd(flag, "x")
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.splitlines() == [f"flag provided but not defined: {flag[1:]}", hint]


@pytest.mark.parametrize("flag", ["-port", "-p", "-client-port", "-host", "-bind", "-peer-port"])
def test_a_port_or_host_flag_fails_with_a_hint_to_the_url_flags(flag: str, capsys) -> None:
    assert run([f"-{flag}", "3000"]) == 1
    error, *_, hint = capsys.readouterr().err.splitlines()
    assert error == f"flag provided but not defined: {flag}"
    config = Config.from_args(re.findall(r"--\S+", hint), {})
    urls = (*config.listen_client_urls, *config.advertise_client_urls)
    if "peer" in flag:
        urls = (*config.listen_peer_urls, *config.initial_advertise_peer_urls)
    assert [url.port for url in urls] == [3001 if "peer" in flag else 3000] * 2


def test_the_gateway_hints_that_a_duration_needs_a_unit(capsys) -> None:
    assert run(["gateway", "start", "--retry-delay=5"]) == 1
    assert "\nhint: a duration has a unit" in capsys.readouterr().err


def test_an_invalid_flag_value_exits_with_1_and_one_json_log_line() -> None:
    done = pykvd("--heartbeat-interval=0")
    assert (done.returncode, done.stdout) == (1, "")
    [line] = [json.loads(text) for text in done.stderr.splitlines()]
    assert (line["level"], line["msg"]) == ("warn", "failed to verify flags")
    assert line["error"] == "--heartbeat-interval must be >0 (set to 0ms)"


def test_a_positional_argument_is_refused_as_an_invalid_flag() -> None:
    done = pykvd("serve")
    assert (done.returncode, done.stdout) == (1, "")
    assert json.loads(done.stderr)["error"] == '"serve" is not a valid flag'


def test_a_flag_and_its_environment_variable_together_are_fatal() -> None:
    done = pykvd("--name=a", ETCD_NAME="b")
    assert done.returncode == 1
    line = json.loads(done.stderr)
    assert line["level"] == "fatal"
    assert line["msg"].startswith("conflicting environment variable is shadowed by")
    assert line["environment-variable"] == "ETCD_NAME"


def test_an_unopenable_log_file_ends_the_command_with_an_error(tmp_path: Path) -> None:
    done = pykvd("--log-outputs", f"{tmp_path}/none/log")
    assert done.returncode == 1
    assert done.stderr == f"open {tmp_path}/none/log: no such file or directory\n"


def test_help_does_not_load_the_server() -> None:
    program = (
        "import sys; from pykvd.cli import main; main(['--help']);"
        "sys.exit(bool({'grpc', 'lmdb', 'uvloop', 'pykvd.server.process'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", program], stdout=subprocess.DEVNULL, check=False)
    assert done.returncode == 0


def wait_for(path: Path, text: str, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 60
    while not (path.exists() and text in path.read_text()):
        assert process.poll() is None
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_log_files_can_be_rotated(tmp_path: Path) -> None:
    path = tmp_path / "log"
    argv = ["--log-outputs", str(path), "--data-dir", str(tmp_path / "data")]
    argv += ["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://a:1"]
    argv += ["--listen-peer-urls=http://127.0.0.1:0"]
    with subprocess.Popen([sys.executable, "-m", "pykvd", *argv]) as process:
        try:
            wait_for(path, "ready to serve client requests", process)
            path.rename(tmp_path / "log.1")
            process.send_signal(signal.SIGHUP)
            process.send_signal(signal.SIGTERM)
            assert process.wait(30) == 0
        finally:
            process.kill()
    assert "received signal; shutting down" in path.read_text()
