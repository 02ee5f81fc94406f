"""What an open client keeps when its server is replaced or dies."""

import asyncio
import sys
import threading
import time
from contextlib import closing, suppress

import psutil
import pytest

import pykvd
from pykvd.client import ClientClosed, Compacted, EtcdError, Unavailable
from pykvd.daemon.protocol import LINGER_S
from tests.harness import wait_until
from tests.integration.client.blocked import Blocked, Loop
from tests.integration.daemon.processes import daemon, daemons, kill, log_of, starts

RETENTION_S = 2


@pytest.fixture(params=["sync", "async"])
def db(request, path):
    """An open client whose server has died."""
    with closing(Loop()) as loop:

        async def open_async():
            return await pykvd.open_async(path)

        db = pykvd.open(path) if request.param == "sync" else Blocked(loop, loop.run(open_async()))
        with closing(db):
            db.put("k", "v", timeout=60)
            kill(path)
            yield db


@pytest.fixture
def slow_python(db, tmp_path, monkeypatch):
    """Servers start only after the returned file's `gate` exists; it has a line for each start."""
    script, begun = tmp_path / "python", tmp_path / "begun"
    wait = f"until [ -e {begun}.gate ]; do sleep 0.05; done"
    script.write_text(f'#!/bin/sh\necho >>{begun}\n{wait}\nexec {sys.executable} "$@"\n')
    script.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(script))
    yield begun
    begun.with_suffix(".gate").touch()


def wait_for(seconds):
    """Let one of the server's timers run out."""
    due = time.monotonic() + seconds
    wait_until(lambda: time.monotonic() > due, "the time", pause=0.05)


def threads():
    return {each.name for each in threading.enumerate()} & {"pykvd-start", "pykvd-job"}


@pytest.mark.parametrize("end", ["hand-over", "kill"])
def test_an_idle_watch_continues_after_its_daemon_is_killed_or_replaced(path, end):
    config = {"auto_compaction_retention": f"{RETENTION_S}s"}
    with pykvd.open(path, pykvd.Config(**config)) as db, db.watch("quiet") as watch:
        first = db.put("other", "").revision

        def is_compacted():
            db.put("other", "")
            with suppress(Compacted):
                return not db.get("other", revision=first + 1)
            return True

        wait_until(is_compacted, "a compaction", pause=0.1)
        for _ in range(3):
            db.put("other", "")
        if end == "kill":
            kill(path)
            wait_for(RETENTION_S)  # now a start could compact the last writes
        else:
            pykvd.open(path, pykvd.Config(**config, quota_backend_bytes=1 << 30)).close()
        assert db.put("quiet", "", timeout=60).revision == watch.get(timeout=60).revision


@pytest.mark.parametrize(
    "db", ["sync", pytest.param("async", marks=pytest.mark.long)], indirect=True
)
def test_a_slow_daemon_restart_continues_after_the_waiting_calls_time_out(path, db, slow_python):
    for _ in range(3):
        with pytest.raises(Unavailable):
            db.get("k", timeout=0.1)
    # Longer than a dial of the asyncio client waits, and than a server stays without a user.
    wait_for(LINGER_S + 0.5)
    slow_python.with_suffix(".gate").touch()
    wait_until(lambda: log_of(path).count("ready to serve") == 2, "the new server", pause=0.05)
    wait_for(LINGER_S + 1)
    assert "no process uses" not in log_of(path)
    assert db.get_text("k") == "v"
    assert (slow_python.read_text(), starts(path)) == ("\n", 2)


@pytest.mark.parametrize("db", ["sync"], indirect=True)
def test_a_daemon_restart_that_times_out_is_logged_and_a_later_call_succeeds(
    db, slow_python, monkeypatch, caplog
):
    monkeypatch.setattr("pykvd.daemon.attachment.START_TIMEOUT_S", 0.2)
    with pytest.raises(Unavailable):
        db.get("k", timeout=0.01)
    wait_until(lambda: "not ready in time" in caplog.text, "a warning")
    monkeypatch.undo()
    assert db.get_text("k", timeout=60) == "v"


async def test_a_daemon_restart_completes_although_the_call_that_triggered_it_is_cancelled(path):
    async with pykvd.open_async(path) as db:
        await asyncio.to_thread(kill, path)
        with pytest.raises(TimeoutError, match=r"^$"):
            await asyncio.wait_for(db.get("k"), 0.01)
        await asyncio.to_thread(wait_until, lambda: starts(path) == 2, "the new server")
        server = daemon(path)
        assert await db.get("k", timeout=60) is None
        assert daemon(path) == server


def test_closing_a_client_during_a_daemon_restart_leaks_no_process_or_thread(path, db):
    with pytest.raises(EtcdError):
        db.get("k", timeout=0.01)
    db.wait_stopped()
    with pykvd.serve(data_dir=path, port=None):  # the directory is free
        wait_until(lambda: not daemons(path.parent), "the server's exit", 2)
    wait_until(lambda: not threads(), "the end of the threads")
    assert not [each for each in psutil.Process().children() if each.status() == "zombie"]
    with pytest.raises(ClientClosed):
        db.get("k")


def test_a_client_restarts_its_daemon_even_if_no_thread_can_be_started(path, monkeypatch):
    start, others = threading.Thread.start, {*threading.enumerate()} - {threading.current_thread()}

    def refuse(thread):
        if threading.current_thread() not in others:  # those may serve other tests' fixtures
            raise RuntimeError("can't create new thread at interpreter shutdown")
        start(thread)

    with pykvd.open(path, timeout=60) as db:
        kill(path)
        monkeypatch.setattr(threading.Thread, "start", refuse)
        assert db.get("k") is None
