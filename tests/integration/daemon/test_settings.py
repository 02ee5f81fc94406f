"""Settings, releases, failed starts, and what a daemon does by default."""

import os
import shutil
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import pykvd
from pykvd.client import Compacted, Unavailable
from pykvd.common.sockets.unix_sockets import connect_unix
from pykvd.common.version import VERSION
from pykvd.daemon import attachment
from tests.harness import frozen, wait_until
from tests.integration.daemon.processes import (
    daemon,
    kill,
    output,
    python,
    starts,
    stored,
    wait_for_reason,
)

SMALL = pykvd.Config(max_txn_ops=7)
SLOW_END = """
import os, threading
from pykvd.daemon.control import Control

os.remove(__file__)
greet, close, hello = Control._greet, Control.close, threading.Event()
Control._greet = lambda *arguments: (greet(*arguments), hello.set())
Control.close = lambda self: (hello.wait(60), close(self))
"""


def test_only_a_different_config_restarts_the_daemon(path):
    other = pykvd.Config(max_txn_ops=8)
    with pykvd.open(path, SMALL), pykvd.open(path, pykvd.Config(max_txn_ops="7")), pykvd.open(path):
        assert (starts(path), stored(path)) == (1, {"max_txn_ops": 7})
    with pykvd.open(path, other):
        assert (starts(path), stored(path)) == (2, {"max_txn_ops": 8})


def test_open_reuses_stored_settings_but_refuses_a_copied_directory_with_an_external_wal(
    path, monkeypatch
):
    monkeypatch.chdir(path.parent)
    with pykvd.open(path.name, pykvd.Config(wal_dir="log")) as db:
        db.put("k", "v")
    db.wait_stopped()
    monkeypatch.chdir("/")
    with pykvd.open(path) as db:
        assert db.get("k")
    db.wait_stopped()
    assert stored(path) == {"wal_dir": str(path.parent / "log")}
    with pytest.raises(pykvd.OpenError, match="settings were made for"):
        pykvd.open(shutil.copytree(path, path.with_name("copy")))


def test_open_raises_if_the_caller_needs_a_newer_release_than_is_installed(path, monkeypatch):
    with pykvd.open(path) as db:
        monkeypatch.setattr(attachment, "VERSION", f"{VERSION}1")
        pykvd.open(path).close()
        monkeypatch.setattr(attachment, "VERSION", "99.0.0")
        with pytest.raises(
            pykvd.OpenError, match=f"{VERSION} is installed, and this process has 99"
        ):
            pykvd.open(path)
    db.wait_stopped()
    with pytest.raises(pykvd.OpenError, match=f"{VERSION} is installed, and this process has 99"):
        pykvd.open(path)


def test_concurrent_opens_all_raise_with_the_reason_why_the_daemon_failed_to_start(path):
    with socket.create_server(("127.0.0.1", 0)) as taken, ThreadPoolExecutor(4) as pool:
        config = pykvd.Config(listen_client_urls=f"http://127.0.0.1:{taken.getsockname()[1]}")
        for call in [pool.submit(pykvd.open, path, config) for _ in range(4)]:
            with pytest.raises(pykvd.OpenError, match="bind: address already in use"):
                call.result()
    with pytest.raises(pykvd.OpenError, match="--election-timeout must be >0"):
        pykvd.open(path, pykvd.Config(election_timeout=0))


@pytest.mark.parametrize("is_new", [True, False])
def test_a_config_with_which_the_daemon_fails_to_start_is_not_stored_for_later_opens(path, is_new):
    if not is_new:
        pykvd.open(path, SMALL).close()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = pykvd.Config(listen_client_urls=f"http://127.0.0.1:{taken.getsockname()[1]}")
        with pytest.raises(pykvd.OpenError, match="address already in use"):
            pykvd.open(path, config)
        with pykvd.open(path):
            assert stored(path) == ({} if is_new else {"max_txn_ops": 7})


def test_open_raises_if_the_daemon_cannot_write_its_settings_file(path, monkeypatch):
    failing = "lambda old, new: os.rename(old, old / 'x' if 'settings' in old.name else new)"
    (path.parent / "sitecustomize.py").write_text(f"import os\nos.replace = {failing}")
    monkeypatch.syspath_prepend(path.parent)
    with pytest.raises(pykvd.OpenError, match=r"settings\.json"):
        pykvd.open(path)


def test_open_starts_a_new_daemon_while_a_daemon_that_failed_to_start_is_still_exiting(
    path, monkeypatch
):
    """The daemon that has failed stays until the next caller has said hello."""
    (path.parent / "sitecustomize.py").write_text(SLOW_END)
    monkeypatch.syspath_prepend(path.parent)
    with pykvd.serve(data_dir=path, port=None), pytest.raises(pykvd.OpenError, match="lock"):
        pykvd.open(path)
    pykvd.open(path).close()


def test_open_raises_while_another_server_holds_the_directory(path):
    with pykvd.serve(data_dir=path, port=None) as server:
        server.client().put("k", "v")
        with pytest.raises(pykvd.OpenError, match="lock") as caught:
            pykvd.open(path)
    assert "pykvd.open(" not in str(caught.value)
    with pykvd.open(path) as db:
        assert db.get("k")


def test_calls_raise_with_the_reason_while_the_daemon_cannot_restart_and_work_once_it_can(path):
    with pykvd.open(path) as db:
        db.put("k", "v")
        kill(path)
        (path / "member" / "wal").rename(path / "away")
        began, read = time.monotonic(), partial(db.get, "k", timeout=attachment.BACKOFF_S)
        for _ in range(2):
            assert isinstance(wait_for_reason(read, "holds no log"), Unavailable)
        assert starts(path) <= 2 + (time.monotonic() - began) / attachment.BACKOFF_S
        (path / "away").rename(path / "member" / "wal")
        assert db.get("k", timeout=60)


@pytest.mark.parametrize(
    ("name", "script", "text"),
    [
        ("uwsgi", "touch $0.ran", "which is no Python"),
        ("python", "echo No module named pykvd >&2", "did not run pykvd: No module named pykvd"),
        ("python", None, "cannot run sys.executable"),
        ("python", "echo '{\"launched\": 1}'", "died 3 times"),
        ("python", "kill -9 $$", "died 3 times"),
    ],
)
def test_open_raises_if_sys_executable_cannot_run_the_daemon(path, monkeypatch, name, script, text):
    program = path.with_name(name)
    if script:
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))
    with pytest.raises(pykvd.OpenError, match=text):
        pykvd.open(path)
    assert not list(path.parent.glob("*.ran"))


@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"path": 1}, TypeError, "path is 1"),
        ({"path": ""}, ValueError, "name a directory"),
        ({"path": __file__}, pykvd.OpenError, "it is no directory"),
        ({"config": "r"}, TypeError, "expected a pykvd.Config"),
        ({"config": pykvd.Config(force_new_cluster=True)}, ValueError, "at every start"),
        ({"join": "a"}, TypeError, "'join': server options go into a Config"),
        ({"start_timeout": -1}, ValueError, "start_timeout"),
        ({"user": "root"}, ValueError, "password"),
    ],
)
def test_open_with_wrong_arguments_raises_and_creates_no_directory(path, arguments, error, text):
    with pytest.raises(error, match=text):
        pykvd.open(**{"path": path, **arguments})
    assert not path.exists()


def test_open_refuses_a_directory_that_belongs_to_another_user(path, monkeypatch):
    pykvd.open(path).wait_stopped()
    owner = os.geteuid()
    monkeypatch.setattr(os, "geteuid", lambda: 0 if owner else 1)
    with pytest.raises(pykvd.OpenError, match=f"belongs to user {owner}"):
        pykvd.open(path)


def test_a_malformed_handshake_on_the_control_socket_closes_only_that_connection(path):
    with pykvd.open(path):
        for data in (b"\xff\n", b"[]\n", b'{"role": 1}\n', b"[" * 99_999 + b"\n", bytes(2**20 + 1)):
            with connect_unix(str(path / "daemon" / "control"), 30) as connection:
                connection.sendall(data)
                assert connection.recv(1) == b""
        pykvd.open(path).close()
    assert starts(path) == 1


def test_opening_a_frozen_daemon_raises_after_start_timeout(path):
    with (
        pykvd.open(path),
        frozen(daemon(path).pid),
        pytest.raises(TimeoutError, match="does not answer"),
    ):
        pykvd.open(path, start_timeout=0.3)


@pytest.mark.parametrize(("mode", "retention"), [("periodic", "1s"), ("revision", "1")])
def test_a_daemon_compacts_history_older_than_the_retention_at_startup(path, mode, retention):
    with pykvd.open(path) as db:
        first = [db.put("k", "v").revision for _ in range(3)][0]  # noqa: RUF015
    written = time.time()
    db.wait_stopped()
    with pykvd.open(path) as db:
        assert db.get("k", revision=first)
    wait_until(lambda: mode == "revision" or time.time() > written + 2, "the retention")
    config = pykvd.Config(auto_compaction_mode=mode, auto_compaction_retention=retention)
    with pykvd.open(path, config) as db, pytest.raises(Compacted):
        db.get("k", revision=first)


@pytest.mark.parametrize("used_since", [False, True])
def test_lease_ttls_count_down_while_no_server_runs(path, used_since):
    with pykvd.open(path) as db:
        db.auth.add_user("root", "secret")
        db.put("short", "", ttl=600)
        db.put("long", "", ttl=7200)
        db.auth.add_role("root")
        db.auth.grant_role("root", "root")
        db.auth.enable()
    db.wait_stopped()
    record = path / "daemon" / "stopped"
    record.with_name("leases").unlink()  # as 0.5 leaves it
    term, when = record.read_text().split()
    record.write_text(f"{term} {float(when) - 3600}")
    if used_since:  # and may have renewed them
        with pykvd.serve(data_dir=path, port=None):
            pass
    with pykvd.open(path, user="root", password="secret") as db:
        assert bool(db.get("short")) == used_since
        left = db.existing_lease(db.get("long").lease).info().ttl
        assert left == pytest.approx(7200 if used_since else 3600, abs=200)


def test_the_daemons_log_files_are_rotated_and_limited_in_number(path):
    (path / "daemon").mkdir(parents=True)
    for day in range(1, 4):
        (path / "daemon" / f"server-2020-01-0{day}T00-00-00.000.log").touch()
    for name in ("server.log", "stderr"):
        (path / "daemon" / name).write_bytes(b"\n" * (10 << 20))
    pykvd.open(path).wait_stopped()
    assert len(list(path.glob("daemon/*.log"))) == 3
    assert all(
        (path / "daemon" / name).stat().st_size < 1 << 20 for name in ("server.log", "stderr")
    )


def test_from_pykvd_import_star_does_not_shadow_the_built_in_open(path):
    output(*python("import io\nfrom pykvd import *\nassert open is io.open", path))
