"""How the end of a user's command is told."""

import signal

import pytest

from pykvctl.terminal.programs import run_program

ENVIRON = {"PATH": "/usr/bin:/bin"}


@pytest.mark.parametrize(
    ("number", "name"),
    [
        (signal.SIGINT, "interrupt"),
        (signal.SIGKILL, "killed"),
        (signal.SIGTERM, "terminated"),
        (signal.SIGHUP, "hangup"),
        (signal.SIGUSR1, "user defined signal 1"),
        (signal.SIGVTALRM, "signal 26"),
    ],
)
def test_a_child_process_killed_by_a_signal_is_reported_with_gos_signal_name(
    number: int, name: str
) -> None:
    program = ["sh", "-c", f"kill -{int(number)} $$"]
    assert run_program(program, ENVIRON) == (-number, f"signal: {name}")


def test_a_child_process_exit_status_is_returned_with_its_message() -> None:
    assert run_program(["true"], ENVIRON) == (0, "")
    assert run_program(["sh", "-c", "exit 7"], ENVIRON) == (7, "exit status 7")
