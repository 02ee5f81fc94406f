"""Windows' pykvctl at a console, which Wine makes of a terminal. These tests run on Linux."""

import os
import subprocess
import termios
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, running, wait_until

HOME = Path(__file__).parents[2] / ".platforms/windows"
#: The harness keeps only variables with its prefixes.
WINE = {x.removeprefix("PYKVD_"): y for x, y in os.environ.items() if x.startswith("PYKVD_WINE")}
CTRL_C = "\x03"


class Console:
    def __init__(self, terminal, process):
        self.terminal, self.process, self.shown = terminal, process, b""

    def _read(self):
        with suppress(OSError):  # there is nothing yet, or the command has ended
            self.shown += os.read(self.terminal, 1 << 16)
        return self.shown

    def expect(self, text):
        wait_until(lambda: text.encode() in self._read(), text)

    def type(self, text):
        if text != CTRL_C:  # until the first read the terminal echoes, and not Wine's console
            wait_until(lambda: not termios.tcgetattr(self.terminal)[3] & termios.ICANON, "a read")
        os.write(self.terminal, text.encode())

    def status(self):
        wait_until(lambda: (self._read(), self.process.poll())[1] is not None, "its end")
        assert b"Traceback" not in self._read()
        return self.process.returncode


@pytest.fixture
def server():
    with running(PYKVD, ["--bcrypt-cost=4"]) as started:
        yield started


@pytest.fixture
def client(server):
    with Client(server.endpoint) as client:
        client.put("k", "stored")
        yield client


@contextmanager
def console(server, line):
    ours, theirs = os.openpty()
    termios.tcsetwinsize(ours, (40, 120))
    os.set_blocking(ours, False)
    command = ["setsid", "--ctty", "wine", HOME / "client/Scripts/pykvctl.exe", *line.split()]
    env = os.environ | WINE | {"ETCDCTL_ENDPOINTS": server.url, "ETCDCTL_DIAL_TIMEOUT": "30s"}
    with subprocess.Popen(command, env=env, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        os.close(theirs)
        opened = Console(ours, process)
        try:
            yield opened
        finally:
            print(opened.shown)
            process.kill()
            os.close(ours)


def test_the_password_prompt_does_not_echo_the_password(server, client):
    with console(server, "user add root") as user:
        user.expect("Password")
        user.type("hidden\r")
        user.expect("again")
        user.type("hidden\r")
        assert user.status() == 0
    assert b"hidden" not in user.shown
    client.auth.grant_role("root", "root")
    client.auth.enable()
    with Client(server.endpoint, user="root", password="hidden") as root:
        assert root.get("k")


def test_a_non_ascii_password_typed_at_the_prompt_works_for_login(server, client):
    with console(server, "user add root") as user:
        for prompt in ("Password", "again"):
            user.expect(prompt)
            user.type("pässword\r")
        assert user.status() == 0
    client.auth.grant_role("root", "root")
    client.auth.enable()
    with Client(server.endpoint, user="root", password="pässword") as root:
        assert root.get("k")


def test_non_ascii_text_is_shown_correctly_at_the_console(server, client):
    client.put("k", "größe")
    with console(server, "get k") as user:
        assert user.status() == 0
    assert "größe".encode() in user.shown


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("watch k --rev=1", "stored"),
        ("top", "default"),
        ("lock held", "held/"),
        ("elect held candidate", "candidate"),
    ],
)
def test_ctrl_c_ends_a_long_running_command_with_status_0_and_releases_its_keys(
    server, client, line, shown
):
    with console(server, line) as user:
        user.expect(shown)
        user.type(CTRL_C)
        assert user.status() == 0  # under Wine also without a handler, as in `watch`
    assert not client.range("held/", prefix=True).count


def test_ctrl_c_at_the_password_prompt_exits_with_130_and_adds_no_user(server, client):
    with console(server, "user add root") as user:
        user.expect("Password")
        user.type(CTRL_C + "\r")  # under Wine the read goes on until Enter
        assert user.status() == 130
    assert not client.auth.users()


def test_ctrl_c_ends_the_wait_for_a_lock(server, client):
    with client.lock("held"), console(server, "lock held") as user:
        wait_until(lambda: client.range("held/", prefix=True).count == 2, "a second contender")
        user.type(CTRL_C)
        assert user.status()
        assert client.range("held/", prefix=True).count == 1


def test_ctrl_c_during_migrate_from_still_verifies_the_copy_and_exits_with_130(server, client):
    with running(PYKVD) as new, console(new, f"migrate-from {server.url}") as user:
        user.expect("level")
        user.type(CTRL_C)
        assert user.status() == 130
    assert b"are identical" in user.shown
