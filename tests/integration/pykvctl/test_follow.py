"""`pykvctl follow` gives a command whole states of a prefix."""

import json
import os
import signal

import pytest

from pykvctl.terminal import programs
from tests.harness import wait_until
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.services import has_ended, until_file

RECORD = """echo "$ETCD_WATCH_REVISION $(tr -d '\\n')" >>runs"""


def follow(site, script=RECORD, settle="10ms"):
    return site.start("follow", f"--settle={settle}", "app/", "--", "sh", "-c", script)


def states(site, count):
    return [json.loads(line.partition(" ")[2]) for line in site.wait_for("runs", count)]


def test_the_input_is_the_export_of_one_revision_with_leased_keys(site):
    site.db.put_many({"app/b": b"\xff", b"app/\xff": "1", "app/é": "two\nlines", "apps": "no"})
    revision = site.db.put("app/a", "leased", ttl=600).revision
    follow(site, "test -f /dev/stdin && cat >input && echo $ETCD_WATCH_REVISION >>runs")
    (seen,) = site.wait_for("runs")
    assert int(seen) >= revision
    words = ["export", "app/", "--with-leased", "--format=json", f"--rev={seen}"]
    assert (site.folder / "input").read_bytes() == run_cli([f"--url={site.url}", *words], {})[0]


def test_each_run_has_whole_transactions_and_the_last_has_the_final_state(site):
    site.db.put_many({"app/a": "start", "app/b": "start"})
    follow(site, settle="0")
    site.wait_for("runs")
    for number in range(200):
        site.db.put_many({"app/a": str(number), "app/b": str(number)})
    wait_until(lambda: states(site, 1)[-1]["app/a"] == "199", "the last state")
    assert all(each["app/a"] == each["app/b"] for each in states(site, 1))


def test_a_change_during_a_run_gets_a_run_of_its_own_afterwards(site):
    site.db.put("app/a", "1")
    follow(
        site, f"mkdir running || echo overlap >>log; {RECORD}; {until_file('go')}; rmdir running"
    )
    site.wait_for("runs")
    site.db.put("app/a", "2")
    (site.folder / "go").touch()
    assert states(site, 2) == [{"app/a": "1"}, {"app/a": "2"}]
    assert "overlap" not in site.lines("log")


def test_a_failed_run_is_repeated_and_the_state_before_it_is_applied_again(site):
    site.db.put("app/a", "good")
    follow(site, f"{RECORD}; tail -n 1 runs | grep -q good")
    site.wait_for("runs")
    site.db.put("app/a", "bad")
    site.wait_for_log("sh: exit status 1, at revision", 2)
    site.db.put("app/a", "good")
    wait_until(lambda: states(site, 3)[-1] == {"app/a": "good"}, "the good state again")


def test_a_write_of_the_same_value_causes_no_run(site):
    site.db.put("app/a", "1")
    follow(site, settle="0")
    site.wait_for("runs")
    site.db.put("app/a", "1")
    site.db.put("app/a", "2")
    assert states(site, 2) == [{"app/a": "1"}, {"app/a": "2"}]


def test_an_empty_prefix_gives_an_empty_object_and_a_warning(site):
    follow(site)
    assert states(site, 1) == [{}]
    assert site.lines("log") == ['Warning: no key begins with "app/"']


@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT"])
def test_a_signal_ends_the_command_and_its_children_with_the_status_0(site, name):
    follower = follow(site, "sleep 600 & echo $! >>pids; echo $$ >>pids; wait")
    pids = site.wait_for("pids", 2)
    follower.send_signal(signal.Signals[name])
    assert follower.wait(60) == 0
    assert all(map(has_ended, pids))
    assert "again in" not in "".join(site.lines("log"))


def test_ctrl_c_also_ends_a_child_that_the_command_runs_in_the_background(site):
    script = "sleep 600 & echo $! >>pids; wait"
    with site.on_terminal("follow", "--settle=0", "", "--", "sh", "-c", script) as (job, keyboard):
        (pid,) = site.wait_for("pids")
        os.write(keyboard, b"\x03")
        assert job.wait(60) == 0
    assert has_ended(pid)


def test_a_command_that_ignores_sigterm_is_killed(site, monkeypatch):
    monkeypatch.setattr(programs, "GRACE_S", 0.1)
    script = f"trap '' TERM; echo $$ >{site.folder}/pids; kill $PPID; sleep 600"
    words = [f"--url={site.url}", "follow", "--settle=0", "app/", "--", "sh", "-c", script]
    assert run_cli(words, os.environ)[2] == 0
    assert has_ended(*site.lines("pids"))
