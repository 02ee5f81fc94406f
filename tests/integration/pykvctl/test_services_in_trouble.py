"""`follow`, `register` and `schedule run` meet mistakes, denials, outages and restores."""

import json
import os
import re
import shlex
import signal
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

import pykvd
from tests.harness import PYKVD, free_port, frozen, running, wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.services import has_ended, site_at, until_file

SERVICES = ["follow app/", "register web/a x", "schedule run report 1h"]
SERVING = f"trap 'echo >>signals' TERM; echo $$ >>ready; {until_file('go')}"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("follow app/", "usage: pykvctl follow"),
        ("follow app/ true", "usage: pykvctl follow"),
        ("follow --settle=-1s app/ -- true", "must not be negative"),
        ("follow app/ -- ./no-such-program", "cannot execute"),
        ("register k", "usage: pykvctl register"),
        ("register k v --", "usage: pykvctl register"),
        ("register k two words -- true", "usage: pykvctl register"),
        ("register '' v", "the key is empty"),
        ("register --ttl=0 k v", "--ttl must be"),
        ("schedule run n 1h", "usage: pykvctl schedule run"),
        ("schedule run n 0 3 1 1 1 -- true", "usage: pykvctl schedule run"),
        ("schedule run n 10 -- true", "expected a cron expression in quotes, or a length"),
        ("schedule run n '0 3' -- true", "expected a cron expression in quotes, or a length"),
        ("schedule run n '61 * * * *' -- true", "is no cron expression"),
        ("schedule run n '*/90 * * * *' -- true", "90m to pykvctl"),
        ("schedule run --tz=Europe n @daily -- true", "no time zone"),
        ("schedule run --tz=Mars/Base n @daily -- true", "no time zone"),
    ],
)
def test_a_mistake_is_refused_before_connecting(line, error):
    _, err, status = run_cli([f"--endpoints=127.0.0.1:{free_port()}", *shlex.split(line)], {})
    assert (status, error in err.decode()) == (128, True), err


def start_fails(flags, service, tmp_path):
    words = [*flags, *service.split(), "--", "touch", str(tmp_path / "ran")]
    _, err, status = run_cli(words, {"PATH": os.environ["PATH"]})
    assert (status, list(tmp_path.iterdir())) == (1, []), err
    return err.decode()


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize(
    ("login", "error"), [("ann:secret", "denied"), ("ann:x", "authentication failed")]
)
def test_a_denial_at_the_start_gives_status_1(guarded, tmp_path, service, login, error):
    flags = [f"--endpoints={guarded.endpoint}", f"--user={login}", "--dial-timeout=60s"]
    assert error in start_fails([*flags, "--command-timeout=60s"], service, tmp_path)


@pytest.mark.parametrize("service", SERVICES[:2])
@pytest.mark.parametrize("login", ["", "u:p"])
def test_an_outage_at_the_start_gives_status_1(tmp_path, service, login):
    flags = [f"--endpoints=127.0.0.1:{free_port()}", f"--user={login}", "--dial-timeout=50ms"]
    start_fails([*flags, "--command-timeout=50ms"], service, tmp_path)


def start_all(site):
    site.db.put("app/a", "first")
    render = """echo "$(tr -d '\\n')" >>states"""
    tick = "echo $ETCD_SCHEDULE_PERIOD >>periods"
    services = [
        site.start("follow", "--settle=10ms", "app/", "--", "sh", "-c", render),
        site.start("register", "--ttl=3", "web/a", "x", "--", "sh", "-c", SERVING),
        site.start("schedule", "run", "report", "1s", "--", "sh", "-c", tick),
    ]
    for name in ("states", "ready", "periods"):
        site.wait_for(name)
    return services


def wait_for_state(site, value):
    wait_until(lambda: json.loads(site.lines("states")[-1]) == {"app/a": value}, value, pause=0.05)


def check_all_go_on(site, services, db):
    db.put("app/a", "last")
    wait_for_state(site, "last")
    db.delete("web/a")
    wait_until(lambda: db.get("web/a"), "the key's return", pause=0.1)
    site.wait_for("periods", len(site.lines("periods")) + 2)
    assert not has_ended(*site.lines("ready"))
    assert site.lines("signals") == []
    assert [each.poll() for each in services] == [None, None, None]


def test_the_services_outlast_a_killed_leader(tmp_path):
    with clustered() as cluster:
        cluster.start()
        leader = cluster.leader()
        ordered = [leader, *(each for each in cluster if each is not leader)]
        with site_at(tmp_path, ",".join(each.endpoint for each in ordered)) as site:
            services = start_all(site)
            leader.kill()
            check_all_go_on(site, services, site.db)
            periods = site.lines("periods")
            assert len(set(periods)) == len(periods)


def test_the_services_outlast_a_restore_and_follow_shows_the_restored_keys(tmp_path):
    with running(PYKVD) as server, site_at(tmp_path, server.endpoint) as site:
        services = start_all(site)
        file = str(tmp_path / "backup.db")
        saving = [f"--endpoints={server.endpoint}", "--dial-timeout=60s", "snapshot", "save", file]
        assert run_cli(saving, {})[2] == 0
        site.db.put("app/a", "lost")
        wait_for_state(site, "lost")
        server.kill()
        site.wait_for_log("is out of date")
        server.data = tmp_path / "restored"
        assert run_cli(["snapshot", "restore", file, f"--data-dir={server.data}"], {})[2] == 0
        assert len(site.lines("states")) == 2
        server.start()
        wait_for_state(site, "first")
        with pykvd.connect(site.url) as db:
            check_all_go_on(site, services, db)


def test_sigterm_reaches_a_registered_command_while_the_server_is_frozen(tmp_path):
    with running(PYKVD) as server, site_at(tmp_path, server.endpoint) as site:
        service = site.start("register", "--ttl=600", "web/a", "x", "--", "sh", "-c", SERVING)
        site.wait_for("ready")
        with frozen(server.pid):
            service.send_signal(signal.SIGTERM)
            # The calls of this site have a timeout of a minute.
            wait_until(lambda: site.lines("signals"), "the signal", timeout=30)
            site.wait_for_log("the key may stay for up to 600 s")
        wait_until(lambda: site.db.get("web/a") is None, "the key's end")
        (site.folder / "go").touch()
        assert service.wait(60) == 0


def has_handler(process, number):
    caught = re.search(r"SigCgt:\s*(\w+)", Path(f"/proc/{process.pid}/status").read_text())
    return int(caught[1], 16) >> (number - 1) & 1


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_signal_during_the_first_put_of_register_is_not_lost_and_a_reload_kills_nothing(tmp_path):
    with running(PYKVD) as server, site_at(tmp_path, server.endpoint) as site:
        words = "x", "--", "sh", "-c"
        with ExitStack() as stack:
            with frozen(server.pid):
                typing = site.on_terminal("register", "web/a", *words, "echo >>started")
                interrupted, keyboard = stack.enter_context(typing)
                reloaded = site.start("register", "web/b", *words, "sleep .2; exit 7")
                for each in (interrupted, reloaded):
                    wait_until(partial(has_handler, each, signal.SIGUSR2), "the handlers")
                os.write(keyboard, b"\x03")
                assert os.read(keyboard, 2) == b"^C"
                reloaded.send_signal(signal.SIGHUP)
            assert (interrupted.wait(60), reloaded.wait(60)) == (128 + signal.SIGINT, 7)
        assert site.lines("started") == []
        wait_until(lambda: site.db.get("web/a") is None, "the key's end")
