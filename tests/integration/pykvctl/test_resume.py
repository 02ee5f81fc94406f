"""Watches and lease renewals live through restarts of the server and failover."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import BinaryIO, cast

import pytest

from tests.harness import PYKVD, Forked, Server, frozen, kind_from_environment, running, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.relay import relayed
from tests.integration.pykvctl.runner import run_cli

WAIT_S = 60.0


class Live:
    """A running command whose lines of output can be awaited."""

    def __init__(self, environ: dict[str, str], *words: str) -> None:
        self.process = Forked("pykvctl", words, stdout=subprocess.PIPE, env=environ)
        self.lines: list[str] = []
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        for line in cast("BinaryIO", self.process.stdout):
            self.lines.append(line.decode().rstrip("\n"))

    def wait_for(self, count: int) -> None:
        """Wait until `count` lines have been printed."""
        wait_until(lambda: len(self.lines) >= count, f"{count} lines", WAIT_S)

    def end(self) -> None:
        """Kill it and read what is left."""
        self.process.kill()
        self.process.wait()
        self._thread.join()
        cast("BinaryIO", self.process.stdout).close()


@pytest.fixture
def server() -> Iterator[Server]:
    """A server that tests stop and start again."""
    with running(kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD)) as started:
        yield started


def put(server: Server, number: int) -> None:
    """Write one pair; a server that has just been started may not answer yet."""
    words = ["put", f"k{number}", f"v{number}", "--command-timeout=10s"]
    assert run_cli(words, environment(server))[2] == 0


def expected(count: int) -> list[str]:
    """What a watch over `count` writes prints."""
    return [line for n in range(count) for line in ("PUT", f"k{n}", f"v{n}")]


def test_watch_prints_each_event_once_and_in_order_across_server_kills(server: Server) -> None:
    """Events before, between and after three kills arrive once and in order."""
    live = Live(environment(server), "watch", "k", "--prefix", "--rev=1")
    try:
        count = 0
        for _ in range(3):
            for _ in range(4):
                put(server, count)
                count += 1
            live.wait_for(3 * count - 3)
            server.kill()
            server.start()
        put(server, count)
        live.wait_for(3 * (count + 1))
    finally:
        live.end()
    assert live.lines == expected(count + 1)


def test_watch_without_rev_prints_events_written_while_it_was_disconnected(server: Server) -> None:
    """A watch without a start revision goes on behind the last revision it has seen."""
    put(server, 100)
    live = Live(environment(server), "watch", "k", "--prefix")
    try:
        probe = 0
        while not live.lines:  # The first event tells that the watch has begun.
            put(server, probe)
            probe += 1
        # Asleep, it cannot reconnect before the event has happened.
        with frozen(live.process.pid):
            server.kill()
            server.start()
            put(server, 200)
        wait_until(lambda: "v200" in live.lines, "the event it slept through", WAIT_S)
    finally:
        live.end()
    keys = live.lines[1::3]
    assert len(keys) == len(set(keys))


def test_watch_waits_for_a_server_that_is_not_there_yet(server: Server) -> None:
    """A watch begins when its server does."""
    put(server, 0)
    environ = environment(server)
    server.kill()
    live = Live(environ, "watch", "k0", "--rev=1")
    try:
        server.start()
        live.wait_for(3)
    finally:
        live.end()
    assert live.lines == expected(1)


def test_compaction_during_an_outage_ends_the_watch(server: Server) -> None:
    """What cannot be delivered completely is not delivered at all."""
    for number in range(3):
        put(server, number)
    environ = environment(server)
    assert run_cli(["compaction", "4"], environ)[2] == 0
    out, err, status = run_cli(["watch", "k", "--prefix", "--rev=2"], environ)
    assert (out, status) == (b"", 5)
    assert b"required revision has been compacted" in err


def test_lease_keep_alive_resumes_renewing_after_a_server_restart(server: Server) -> None:
    """A lease is renewed again when the server is back."""
    environ = environment(server)
    out, _, _ = run_cli(["lease", "grant", "9", "-w", "simple"], environ)
    live = Live(environ, "lease", "keep-alive", out.split()[1].decode())
    try:
        live.wait_for(1)
        server.kill()
        server.start()
        live.wait_for(2)
    finally:
        live.end()


def test_get_and_watch_skip_a_dead_endpoint_and_use_the_next(server: Server) -> None:
    """One endpoint that can be reached is enough, for calls and for watches."""
    put(server, 0)
    environ = environment(server) | {"ETCDCTL_ENDPOINTS": f"127.0.0.1:1,{server.endpoint}"}
    assert run_cli(["get", "k0"], environ) == (b"k0\nv0\n", b"", 0)
    enough = run_cli(["watch", "k0", "--rev=1"], environ, enough=lambda out: out.count(b"\n") == 3)
    assert enough == (b"PUT\nk0\nv0\n", b"", 130)


def test_a_watch_piped_into_head_exits_silently_by_sigpipe(server: Server) -> None:
    """`| head` ends the command by SIGPIPE, as it ends etcdctl."""
    put(server, 0)
    script = f"{sys.executable} -m pykvctl watch k --prefix --rev=1 | head -n 1"
    process = subprocess.Popen(
        ["bash", "-c", f"{script}; echo ${{PIPESTATUS[0]}}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment(server),
    )
    # The reader leaves after the first line; the next event finds the pipe closed.
    line = os.read(cast("BinaryIO", process.stdout).fileno(), 4)
    number = 1
    while process.poll() is None:
        put(server, number)
        number += 1
    out, err = process.communicate()
    assert (line + out, err) == (b"PUT\n141\n", b"")


def test_a_lock_is_acquired_and_released_although_a_response_is_lost(server: Server) -> None:
    """The second attempt finds the key of the first one."""
    lost: list[bytes] = []

    def lose(piece: bytes) -> bytes:
        if b"name/" in piece and not lost:
            lost.append(piece)
            raise ConnectionError
        return piece

    with relayed(server, lose) as endpoint:
        environ = environment(server) | {"ETCDCTL_ENDPOINTS": endpoint}
        out, err, status = run_cli(["lock", "name", "--", "true"], environ)
    assert (out, err, status, len(lost)) == (b"", b"", 0, 1)
    assert run_cli(["get", "name", "--prefix"], environment(server)) == (b"", b"", 0)
