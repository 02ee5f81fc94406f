"""Commands that no server answers: they say so, and end unless they are endless by nature."""

import signal
import subprocess
from pathlib import Path

import pytest

from tests.harness import Forked
from tests.integration.pykvctl.runner import run_cli

NOWHERE = "127.0.0.1:1"
LIMITS = ["--endpoints", NOWHERE, "--dial-timeout=100ms"]
REFUSED = f"dial tcp {NOWHERE}: connect: connection refused"
NOTICE = f"Still waiting for an answer from {NOWHERE} ({REFUSED})"
WAIT_S = 60.0


@pytest.mark.parametrize(
    "words",
    [
        "user add alice:secret",
        "user list",
        "user get alice --detail",
        "user grant-role alice reader",
        "role add reader",
        "role list",
        "role grant-permission reader read foo",
        "lease list",
        "lease keep-alive --once 1",
        "check perf",
        "check datascale",
        "get foo",
        "snapshot save saved",
    ],
)
def test_commands_without_a_server_fail_within_the_command_timeout(
    words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    _, err, status = run_cli([*LIMITS, "--command-timeout=500ms", *words.split()], {})
    lines = [line for line in err.decode().splitlines() if '"level":"info"' not in line]
    assert lines[0] == NOTICE
    assert lines[-1] == "Error: context deadline exceeded"
    assert err.count(b"Still waiting") == 1
    assert status
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "words",
    [
        "watch foo",
        "lock name",
        "elect name value",
        "elect name --listen",
        "lease keep-alive 1",
        f"make-mirror {NOWHERE}",
    ],
)
def test_long_running_commands_without_a_server_print_a_notice_and_keep_waiting(words: str) -> None:
    process = Forked(
        "pykvctl",
        [*LIMITS, *words.split()],
        stderr=subprocess.PIPE,
    )
    try:
        assert process.stderr is not None
        assert process.stderr.readline().decode() == f"{NOTICE}\n"
        assert process.poll() is None
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=WAIT_S)


def test_ctrl_c_during_snapshot_save_removes_its_temporary_file(tmp_path: Path) -> None:
    process = Forked(
        "pykvctl",
        [*LIMITS, "snapshot", "save", str(tmp_path / "saved")],
        stderr=subprocess.PIPE,
    )
    assert process.stderr is not None
    assert b"created temporary db file" in process.stderr.readline()
    assert list(tmp_path.iterdir())
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=WAIT_S)
    assert process.returncode == 128 + signal.SIGINT
    assert not list(tmp_path.iterdir())
