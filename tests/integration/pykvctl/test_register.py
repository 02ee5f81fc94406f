"""`pykvctl register` keeps a key for as long as a command runs."""

import os
import signal

import pytest

from tests.harness import wait_until
from tests.integration.pykvctl.services import has_ended, until_file


def register(site, script, *flags, **options):
    return site.start("register", *flags, "web/a", "host:80", "--", "sh", "-c", script, **options)


def trapping(*names):
    """A service that notes these signals, and ends with 7 once the file `go` exists."""
    traps = "".join(f"trap 'echo {name} >>signals' {name}; " for name in names)
    return f"{traps} echo $$ >>ready; {until_file('go')}; exit 7"


def assert_key_is_gone(site):
    """On a busy machine the deletion can take over a second, and `register` then says so."""
    assert site.db.get("web/a") is None or "the key may stay" in "".join(site.lines("log"))


@pytest.mark.parametrize(("script", "status"), [("true", 0), ("exit 3", 3), ("kill -9 $$", 137)])
def test_the_status_is_the_commands_and_the_key_ends_with_it(site, script, status):
    service = register(site, f"echo >>ready; {until_file('go')}; {script}")
    site.wait_for("ready")
    assert site.db.get("web/a").value == b"host:80"
    (site.folder / "go").touch()
    assert service.wait(60) == status
    assert_key_is_gone(site)


def test_the_command_keeps_standard_input(site):
    (site.folder / "input").write_text("typed\n")
    with (site.folder / "input").open() as file:
        assert register(site, "cat", stdin=file.fileno()).wait(60) == 0
    assert site.lines("log")[0] == "typed"


@pytest.mark.parametrize("name", ["TERM", "INT", "QUIT"])
def test_the_key_is_gone_when_the_command_gets_the_signal_and_the_command_may_drain(site, name):
    service = register(site, trapping(name), "--ttl=600")
    site.wait_for("ready")
    service.send_signal(signal.Signals[f"SIG{name}"])
    assert site.wait_for("signals") == [name]
    assert_key_is_gone(site)
    service.send_signal(signal.Signals[f"SIG{name}"])
    site.wait_for("signals", 2)
    (site.folder / "go").touch()
    assert service.wait(60) == 7


def test_signals_for_a_reload_are_only_passed_on(site):
    names = ["HUP", "USR1", "USR2"]
    service = register(site, trapping(*names))
    site.wait_for("ready")
    before = site.db.get("web/a")
    for count, name in enumerate(names, 1):
        service.send_signal(signal.Signals[f"SIG{name}"])
        assert site.wait_for("signals", count) == names[:count]
    assert site.db.get("web/a") == before


def test_ctrl_c_reaches_the_command_once(site):
    words = "register", "--ttl=600", "web/a", "x", "--", "sh", "-c", trapping("INT", "USR1")
    with site.on_terminal(*words) as (job, keyboard):
        site.wait_for("ready")
        os.write(keyboard, b"\x03")
        wait_until(lambda: site.db.get("web/a") is None, "the key's end")
        site.wait_for("signals")
        # Signals are passed on in order, so a second SIGINT would come before this one.
        job.send_signal(signal.SIGUSR1)
        assert site.wait_for("signals", 2) == ["INT", "USR1"]
        (site.folder / "go").touch()
        assert job.wait(60) == 7


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_without_a_command_the_key_returns_until_a_signal(site, number):
    service = site.start("register", "--ttl=3", "web/a", "host:80")
    wait_until(lambda: site.db.get("web/a"), "the key", pause=0.05)
    service.send_signal(signal.SIGUSR1)
    site.db.delete("web/a")
    wait_until(lambda: site.db.get("web/a"), "the key's return", pause=0.05)
    service.send_signal(number)
    assert service.wait(60) == 0
    wait_until(lambda: site.db.get("web/a") is None, "the key's end")


def test_after_sigkill_the_key_expires_and_the_command_lives_on(site):
    service = register(site, trapping(), "--ttl=2")
    (pid,) = site.wait_for("ready")
    service.kill()
    try:
        wait_until(lambda: site.db.get("web/a") is None, "the key to expire", pause=0.1)
        assert not has_ended(pid)
    finally:
        (site.folder / "go").touch()
        wait_until(lambda: has_ended(pid), "the command's end")
