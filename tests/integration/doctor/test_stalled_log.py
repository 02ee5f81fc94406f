"""A member whose log takes no lines serves, stops, and answers no change before its audit line."""

import subprocess
from contextlib import contextmanager

import pytest

from pykvd.client import Client
from pykvd.client.errors import EtcdError
from tests.harness import PYKVD, running
from tests.harness.pipe import Pipe
from tests.harness.server import Server
from tests.integration.doctor.visits import Doctor


@contextmanager
def stalled(home, *flags):
    server = Server(PYKVD, home)
    with Pipe(home / "pipe") as pipe, pipe.path.open("wb") as stderr:
        command = [*PYKVD.command, *server._addresses(), *flags]
        server.process = subprocess.Popen(command, stderr=stderr)
        try:
            with Client(server.endpoint, wait_for_server=True, timeout=30) as client:
                client.get("k")
                yield server, client, pipe
        finally:
            server.kill()


@pytest.mark.parametrize("flag", ["--workers=1", "--log-outputs={}/pipe"])
def test_it_starts_serves_and_stops(tmp_path, flag):
    with stalled(tmp_path, flag.format(tmp_path)) as (server, client, _):
        client.put("k", "v")
        assert server.stop() == 0


def test_no_change_is_answered_before_its_line(tmp_path):
    with stalled(tmp_path, "--audit-log=writes") as (server, client, pipe):
        pipe.read_until("ready to serve")
        client.put("first", "v")
        assert '"key":"first"' in pipe.read()
        pipe.fill()
        with pytest.raises(EtcdError):
            client.put("held", "v", timeout=1)
        with pytest.raises(EtcdError):
            client.auth.add_role("late", timeout=1)
        assert client.get("held")
        Doctor(server).finds("logs", "have waited for")
        with pytest.raises(EtcdError, match="audit log of this member cannot be written"):
            client.put("refused", "v")
        with running(PYKVD) as other, Client([server.endpoint, other.endpoint]) as both:
            both.put("refused", "v")
            both.put("refused", "v")
        assert not client.get("refused")
        pipe.read_until('"key":"held"')
        pipe.read_until('"name":"late"')
        Doctor(server).run("put again v")
        server.stop()
        assert "shutting down" in pipe.read()
