"""A new Config or release restarts the server under its users."""

import os
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import pykvd
from pykvd.client import put
from pykvd.common.levels import HIGHEST, LOWEST
from pykvd.common.version import VERSION
from tests.harness import free_port, wait_until
from tests.integration.daemon.processes import (
    copy_of_release,
    http_get,
    kill,
    log_of,
    python,
    running,
    starts,
    stored,
)

SMALL, LARGE = pykvd.Config(max_txn_ops=7), pykvd.Config(max_txn_ops=8)
USER = "db = pykvd.open(path, pykvd.Config(%s)); print('open', flush=True); input()"


@pytest.mark.quick
def test_watches_and_locks_survive_a_config_change_and_the_new_config_persists(path):
    with pykvd.open(path, SMALL, timeout=60) as db, db.watch("k") as watch:
        with db.lock("lock", on_lost="raise") as lock, ThreadPoolExecutor(4) as pool:
            for new in pool.map(pykvd.open, [path] * 4, [LARGE] * 4):
                with new:
                    assert not new.lock("lock").acquire(blocking=False)
            assert db.txn().when(lock.held()).then(*(put(k, "v") for k in "1234567k")).commit()
        assert (watch.get(timeout=30).value, starts(path)) == (b"v", 2)
        kill(path)
        assert db.get("k")
        assert (starts(path), stored(path)) == (3, {"max_txn_ops": 8})


def test_an_idle_client_keeps_the_restarted_daemon_running(path):
    with pykvd.open(path, SMALL), pytest.raises(TimeoutError):
        pykvd.open(path, LARGE).wait_stopped(1)


def test_open_with_a_failing_config_raises_while_existing_clients_keep_working(path, caplog):
    with pykvd.open(path, SMALL, timeout=60) as db, db.watch("k") as watch:
        with pytest.raises(pykvd.OpenError, match="--election-timeout must be >0"):
            pykvd.open(path, pykvd.Config(election_timeout=0))
        assert starts(path) == 1
        with socket.create_server(("127.0.0.1", 0)) as taken:
            config = pykvd.Config(listen_client_urls=f"http://127.0.0.1:{taken.getsockname()[1]}")
            with pytest.raises(pykvd.OpenError, match="address already in use"):
                pykvd.open(path, config)
        db.put("k", "v")
        assert watch.get(timeout=30).value == b"v"
    assert (starts(path), stored(path)) == (3, {"max_txn_ops": 7})
    assert "cannot restart" not in caplog.text


def test_daemon_returns_to_its_old_config_if_a_reconfiguration_hangs_and_the_requester_exits(path):
    with socket.create_server(("127.0.0.1", 0)) as silent, pykvd.open(path, timeout=60) as db:
        db.put("k", "v")
        own, other = (f"http://127.0.0.1:{n}" for n in (free_port(), silent.getsockname()[1]))
        with running(*python(USER % f"join={[own, other]}, listen_peer_urls={own!r}", path)):
            wait_until(lambda: starts(path) == 2, "the new server")
        assert db.get("k")
    assert (starts(path), stored(path)) == (3, {})


def test_open_with_a_config_that_disables_backups_is_refused_and_names_attached_processes(
    path, monkeypatch
):
    monkeypatch.setattr("pykvd.daemon.attachment.LINGER_S", 0)
    with pykvd.open(path, pykvd.Config(backup_to=str(path.with_name("archive")))):
        text = rf"drop protection \(backup_to\): first close it in process {os.getpid()} "
        with pytest.raises(pykvd.OpenError, match=text):
            pykvd.open(path, pykvd.Config(backup_to=""))
    assert starts(path) == 1


def test_upgraded_daemon_keeps_its_old_feature_level_until_the_client_that_pins_it_closes(path):
    newer = copy_of_release(path.with_name("new"), "99.0.0")
    held = pykvd.Config(hold_level=True)
    with pykvd.open(path, held) as db, running(*python(USER % "", path), **newer) as new:
        assert new.stdout.readline() == "open\n"
        with pykvd.open(path, held) as older:
            older.put("k", "v")
        assert (starts(path), stored(path), '"99.0.0"' in log_of(path)) == (2, {}, True)
        assert f"\npykvd_feature_level {LOWEST}\n" in http_get(path, "/metrics")
        db.close()
        risen = f"\npykvd_feature_level {HIGHEST}\n"
        wait_until(lambda: risen in http_get(path, "/metrics"), "the level", pause=0.2)


def test_daemon_keeps_serving_after_its_package_is_deleted_and_the_next_open_restarts_it(
    path, monkeypatch
):
    old = copy_of_release(path.with_name("old"), VERSION)
    with running(*python(USER % "log_level='debug', enable_ui=True", path), **old) as user:
        assert user.stdout.readline()
        with pykvd.open(path) as db:
            wait_until(lambda: "loaded the rest" in log_of(path), "the imports")
            shutil.rmtree(path.with_name("old"))
            for page in ("/metrics", "/health", "/doctor", "/ui/"):
                assert http_get(path, page).startswith("HTTP/1.1 200")
            db.auth.add_user("alice", "secret")
            with monkeypatch.context() as patch:  # a process of the deleted release
                patch.setattr("sys.executable", str(path.with_name("old") / "python"))
                pykvd.open(path).close()
            assert starts(path) == 1
            pykvd.open(path).close()
            assert starts(path) == 2


@pytest.mark.long
def test_no_write_fails_or_applies_twice_while_config_changes_keep_restarting_the_daemon(path):
    def change(first):
        for count in range(first, first + 5):
            pykvd.open(path, pykvd.Config(max_txn_ops=count)).close()

    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        db, *_ = (stack.enter_context(pykvd.open(path, timeout=60)) for _ in range(100))
        changes, writes = [pool.submit(change, first) for first in (10, 20)], 0
        while not all(each.done() for each in changes):
            db.put("k", "")
            writes += 1
        assert [each.result() for each in changes] == [None, None]
        assert (db.get("k").version, starts(path)) == (writes, 11)
