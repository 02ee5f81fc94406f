"""`pykvctl schedule run` starts a command at most once in a period."""

import json
import os
import signal
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from tests.harness import wait_until
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.services import has_ended, until_file

#: A period that no test outlasts.
LONG = "3650d"
WAITING = f"echo $$ >>runs; {until_file('go')}; echo >>done"


def serve(site, when, script, *flags):
    return site.start("schedule", "run", *flags, "report", when, "--", "sh", "-c", script)


def status(site):
    out, _, code = run_cli([f"--url={site.url}", "schedule", "status", "report", "-wjson"], {})
    return {} if code else json.loads(out)


def test_three_hosts_start_a_failing_command_once_in_each_period(site):
    hosts = [serve(site, "500ms", "echo $ETCD_SCHEDULE_PERIOD >>runs; exit 3") for _ in range(3)]
    site.wait_for("runs", 4)
    for each in hosts:
        each.terminate()
    assert [each.wait(60) for each in hosts] == [0, 0, 0]
    periods = list(map(datetime.fromisoformat, site.lines("runs")))
    assert periods == sorted(set(periods))
    assert {(each.utcoffset(), each.microsecond % 500_000) for each in periods} == {
        (timedelta(), 0)
    }
    assert status(site)["last_run"]["error"].endswith("exit status 3")
    assert "has failed; it was the last" in "".join(site.lines("log"))


def test_a_new_cron_expression_waits_for_its_next_match_in_its_zone(site):
    service = serve(site, "30 2 1 1 *", "echo >>runs", "--tz=Asia/Tokyo")
    site.wait_for_log("its next run is at")
    year = datetime.now(UTC).astimezone(ZoneInfo("Asia/Tokyo")).year
    assert status(site)["next_run"] in {f"{y}-01-01T02:30:00+09:00" for y in (year, year + 1)}
    service.send_signal(signal.SIGHUP)
    assert service.wait(60) == 0
    assert site.lines("runs") == []


def test_the_first_signal_waits_for_the_command(site):
    service = serve(site, LONG, WAITING)
    site.wait_for("runs")
    service.terminate()
    site.wait_for_log("another signal ends it")
    (site.folder / "go").touch()
    assert service.wait(60) == 0
    assert site.lines("done")
    assert status(site)["last_success"]


def test_a_second_ctrl_c_ends_the_command_and_the_status_shows_that(site):
    words = "schedule", "run", "report", LONG, "--", "sh", "-c", WAITING
    with site.on_terminal(*words) as (job, keyboard):
        (pid,) = site.wait_for("runs")
        os.write(keyboard, b"\x03")
        site.wait_for_log("another signal ends it")
        assert not has_ended(pid)
        os.write(keyboard, b"\x03")
        assert job.wait(60) == 0
    assert has_ended(pid)
    assert status(site)["last_run"]["error"].endswith("signal: terminated")


def test_a_lost_lock_neither_ends_nor_repeats_the_command(site):
    first = serve(site, LONG, WAITING)
    site.wait_for("runs")
    (lock,) = [each for each in site.db.range("report/", prefix=True) if each.lease]
    run_cli([f"--url={site.url}", "lease", "revoke", f"{lock.lease:x}"], {})
    serve(site, LONG, WAITING)
    site.wait_for_log("has not reported its end, and is not repeated")
    (site.folder / "go").touch()
    site.wait_for_log("is not recorded")
    assert len(site.lines("runs")) == len(site.lines("done")) == 1
    assert first.poll() is None


def test_after_sigkill_the_command_lives_on(site):
    service = serve(site, LONG, WAITING)
    (pid,) = site.wait_for("runs")
    service.kill()
    service.wait(60)
    (site.folder / "go").touch()
    site.wait_for("done")
    wait_until(lambda: has_ended(pid), "the command's end")
