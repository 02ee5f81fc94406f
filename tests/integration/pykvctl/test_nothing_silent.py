"""Input that is dropped and locks that are lost are errors."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pykvctl.terminal import programs
from tests.harness import Forked, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli


def test_endpoint_health_reports_an_empty_entry_of_the_endpoint_list_as_unhealthy(server):
    words = [f"--endpoints={server.endpoint},", "--command-timeout=1s"]
    out, err, status = run_cli([*words, "endpoint", "health"], {})
    assert (status, out.count(b"is healthy")) == (1, 1)
    assert b'"" is unhealthy' in err
    assert run_cli([f"--endpoints=,{server.endpoint}", "put", "k", "v"], {})[2] == 0


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('\nput doc {"a": 1}\n\n\n', "too many arguments"),
        ('\nput doc "open\n\n\n', "a quote is not closed"),
        ('ver("doc") = "0" && ver("doc") = "9"\n\nput doc 1\n\n\n', 'unexpected "&& '),
        ("\nput doc 1\n\n\nput other 2\n", 'after the failure requests: "put other 2"'),
    ],
)
def test_txn_refuses_input_that_it_would_otherwise_silently_ignore(server, text, reason):
    _, err, status = run_cli(["txn"], environment(server), text.encode())
    assert (status, reason in err.decode()) == (3, True), err
    assert run_cli(["get", "doc"], environment(server))[0] == b""


@pytest.mark.parametrize("end", ["\n\nget k\n", "\n", ""])
def test_txn_input_may_end_without_the_closing_blank_lines(server, end):
    text = f"""ver("none") = "0"\n\nput here '{{"a": {len(end)}}}'{end}"""
    assert run_cli(["txn"], environment(server), text.encode()) == (b"SUCCESS\n\nOK\n", b"", 0)
    assert run_cli(["get", "here"], environment(server))[0] == b'here\n{"a": %d}\n' % len(end)


DESCRIPTORS = """
import os
print([number for number in range(256) if os.path.exists(f"/dev/fd/{number}")])
"""


@pytest.mark.in_ci("pykvd")
def test_a_command_run_under_pykvctl_lock_inherits_only_the_shells_file_descriptors(server):
    script = """
        "$0" -m pykvctl lock shell -- "$0" -c "$1" 7>/dev/null
        "$0" -m pykvctl lock shell -- cat <(echo settings)
    """
    command = ["bash", "-ec", script, sys.executable, DESCRIPTORS]
    printed = subprocess.check_output(command, env=os.environ | environment(server), timeout=120)
    assert printed == b"[0, 1, 2, 7]\nsettings\n"


@pytest.mark.parametrize("how", ["lease revoke", "del"])
def test_a_lost_lock_ends_the_command_and_its_children(server, tmp_path, how):
    environ, key = environment(server), tmp_path / "key"
    script = f"sleep 600 & echo $ETCD_LOCK_KEY > {key}; wait"
    words = ["lock", "--ttl=600", "job", "--", "sh", "-c", script]
    holder = Forked("pykvctl", words, env=environ, stderr=subprocess.PIPE)
    try:
        wait_until(lambda: key.exists() and key.read_text(), "the command to start")
        name = key.read_text().strip()
        target = name if how == "del" else name.removeprefix("job/")
        assert run_cli([*how.split(), target], environ)[2] == 0
        # The pipe ends only when `sleep` has ended, too.
        said = holder.communicate(timeout=60)[1]
    finally:
        holder.kill()
    assert said == b"Error: session expired: the lock was lost while the command ran\n"
    assert holder.returncode == 1


def test_a_command_that_ignores_sigterm_after_its_lock_is_lost_is_killed(
    monkeypatch, tmp_path: Path
):
    is_ready = (tmp_path / "ready").exists
    monkeypatch.setattr(programs, "GRACE_S", 0.1)
    script = f"trap '' TERM; touch {tmp_path}/ready; sleep 600"
    ended = programs.run_program(["sh", "-c", script], {"PATH": "/usr/bin:/bin"}, is_ready)
    assert ended == (-9, "signal: killed")


def test_losing_a_lock_signals_parent_shells_before_their_children(monkeypatch, tmp_path: Path):
    """Or it would go on to its next command, without the lock."""

    is_ready = (tmp_path / "ready").exists
    script, signalled, kill = tmp_path / "nested.sh", [], os.kill
    script.write_text(
        f"echo $$ >> {tmp_path}/pids\n"
        f"if [ $1 -gt 0 ]; then sh $0 $(($1 - 1)); else touch {tmp_path}/ready; sleep 600; fi; true"
    )
    monkeypatch.setattr(os, "kill", lambda pid, number: (signalled.append(pid), kill(pid, number)))
    programs.run_program(["sh", str(script), "17"], {"PATH": "/usr/bin:/bin"}, is_ready)
    assert signalled[:18] == [int(pid) for pid in (tmp_path / "pids").read_text().split()]
