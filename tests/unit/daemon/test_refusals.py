"""What `pykvd.open`, and the tools for its directories, refuse; the directory stays as it was."""

import fcntl
import os
import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import pykvd
from pykvd import Config, OpenError
from pykvd.common import clocks
from pykvd.common.files.pinned_paths import Pins
from pykvd.daemon import handover, owned_locks, process, protocol
from pykvd.daemon.attachment import Attachment
from pykvd.daemon.protocol import Files, Hello
from pykvd.daemon.settings import remember, remembered
from tests.harness import free_port, freeze
from tests.harness.files import contents, swap_for_copy
from tests.integration.daemon import conftest
from tests.integration.daemon.processes import daemon, kill
from tests.integration.pykvctl.runner import run_cli

pytestmark = pytest.mark.slow

path = conftest.path
HELLO = Hello("application", pykvd.__version__)


@pytest.mark.parametrize("name", ["", ":memory:"])
def test_open_refuses_names_that_mean_in_memory_in_other_libraries(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ValueError, match=r"use pykvd\.serve"):
        pykvd.open(name)
    assert os.listdir() == []


@pytest.mark.parametrize(
    "run", [pykvd.open, lambda at: pykvd.serve(data_dir=at, port=None).start()]
)
@pytest.mark.parametrize(
    ("name", "text"),
    [("file", "(is no|not a) directory"), ("member", "is the folder `member` of a data directory")],
)
def test_opening_a_store_at_a_file_or_inside_a_data_directory_fails_and_changes_nothing(
    path, run, name, text
):
    (path / "member" / "db").mkdir(parents=True)
    (path / "file").touch()
    before = sorted(path.rglob("*"))
    with pytest.raises((OSError, ValueError), match=text):
        run(path / name)
    assert sorted(path.rglob("*")) == before


@pytest.mark.parametrize(
    ("folder", "is_root"), [("", False), ("member", False), ("daemon", False), ("daemon", True)]
)
def test_open_refuses_a_directory_of_another_user(path, monkeypatch, folder, is_root):
    (path / folder).mkdir(parents=True)
    if not (owner := os.geteuid()):
        os.chown(path / folder, owner := 1, -1)
    before = sorted(path.rglob("*"))
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: 0 if is_root else owner + 1)
        patch.setattr(os, "access", lambda *_: bool(folder))
        with pytest.raises(OpenError, match=f"it belongs to user {owner}"):
            pykvd.open(path)
    assert sorted(path.rglob("*")) == before


def test_open_refuses_the_running_server_of_another_user(path, monkeypatch):
    with pykvd.open(path, timeout=60), monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        with pytest.raises(OpenError, match="it belongs to user"):
            pykvd.open(path)


def test_open_fails_clearly_if_sys_executable_is_not_python(path, monkeypatch):
    program = path.with_name("python-wrapper")
    program.write_text("#!/bin/sh\necho no such option\n")
    program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))
    with pytest.raises(OpenError, match=r"sys\.executable did not run pykvd: no such option"):
        pykvd.open(path)


def test_pykvctl_refuses_an_endpoint_directory_without_a_store_and_creates_nothing(tmp_path):
    _, err, status = run_cli([f"--endpoints={tmp_path}", "put", "k", "v"], {})
    assert (status, b"is no directory of pykvd.open" in err, os.listdir(tmp_path)) == (2, True, [])


def with_settings(path, **settings):
    (path / "daemon").mkdir(parents=True)
    with closing(Pins()) as pins:
        remember(Files(str(path)), settings, pins)


@pytest.mark.parametrize(
    "name", ["wal_dir", "backup_to", "log_outputs", "join", "discovery", "listen_client_urls"]
)
def test_opening_a_copied_store_fails_if_its_saved_settings_name_external_paths_or_urls(path, name):
    with_settings(path, **{name: str(path.parent)})
    copy = shutil.copytree(path, path.with_name("copy"))
    with pytest.raises(OpenError, match=rf"its settings were made for {path} \({name}\)"):
        remembered(Files(str(copy)), HELLO)


def test_opening_a_moved_store_fails_while_its_configured_wal_directory_is_missing(path):
    with_settings(path, wal_dir=str(log := path.with_name("log")))
    moved = Files(str(path.rename(path.with_name("moved"))))
    with pytest.raises(OpenError, match=r"\(wal_dir\)"):
        remembered(moved, HELLO)
    log.mkdir()
    assert remembered(moved, HELLO) == {"wal_dir": str(log)}


def test_open_fails_on_a_corrupt_settings_file_instead_of_using_defaults(path):
    with_settings(path)
    (path / "daemon" / "settings.json").write_text("{")
    with pytest.raises(OpenError, match="is damaged: correct it, or delete it"):
        pykvd.open(path, timeout=60)
    assert not (path / "member").exists()


def test_open_fails_if_the_settings_file_cannot_be_written(path):
    (path / "daemon" / "settings.json").mkdir(parents=True)
    with pytest.raises(OpenError, match="Is a directory"):
        pykvd.open(path, Config(), timeout=60)


def test_a_daemon_takeover_refused_by_the_running_daemon_raises_open_error_with_the_reason(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    with (
        socket.create_server("control", family=socket.AF_UNIX) as running,
        ThreadPoolExecutor() as pool,
    ):
        taking = pool.submit(handover.take, "control", HELLO)
        with running.accept()[0] as successor:
            protocol.send(successor, protocol.Refused("in use", "0.6.0"))
            with pytest.raises(OpenError, match="in use"):
                taking.result()


def test_open_refuses_a_config_that_would_turn_off_the_running_servers_audit_log(path, monkeypatch):
    monkeypatch.setattr("pykvd.daemon.attachment.LINGER_S", 0)  # how long it asks again
    with pykvd.open(path, Config(audit_log="writes"), timeout=60):
        running = daemon(path)
        with pytest.raises(OpenError, match=r"would drop protection \(audit_log\)"):
            pykvd.open(path, Config(audit_log=Config().audit_log), timeout=20)
        assert daemon(path) == running


def test_open_tells_a_process_running_newer_pykvd_code_than_is_installed_to_restart(path):
    attachment = Attachment(str(path), Hello("application", "999.0.0"))
    with closing(attachment), pytest.raises(OpenError, match=r"has 999\.0\.0: restart it"):
        attachment.open(20)
    assert not (path / "member").exists()


def test_open_with_a_new_config_raises_if_the_server_cannot_be_restarted_with_it(path, monkeypatch):
    with pykvd.open(path, timeout=60) as db:
        monkeypatch.setattr(sys, "executable", "/bin/sh")
        with pytest.raises(OpenError, match="is no Python"):
            pykvd.open(path, Config(max_txn_ops=7), timeout=60)
        db.put("k", "v")


def test_a_client_refuses_to_reconnect_to_a_replaced_store(path):
    with closing(Attachment.of(path, None)) as attachment:
        attachment.open(60)
        freeze(daemon(path).pid)
        swap_for_copy(path / "member")
        before = contents(path / "member")
        with pytest.raises(OpenError, match="open the directory again"):
            attachment.ensure(clocks.monotonic() + 60)
        kill(path)
        with pytest.raises(OpenError, match="open the directory again"):
            attachment.ensure(clocks.monotonic() + 60)
        assert contents(path / "member") == before


def test_open_refuses_to_join_an_existing_store_with_keys_to_another_cluster(path):
    ours, theirs = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    lone, other = (
        Config(name=name, listen_peer_urls=url, initial_advertise_peer_urls=url)
        for name, url in (("a", ours), ("b", theirs))
    )
    with pykvd.serve(lone, data_dir=path, port=None) as server:
        server.client().put("k", "v")
    joining = Config(name="a", listen_peer_urls=ours, initial_advertise_peer_urls=ours, join=theirs)
    with (
        pykvd.serve(other, data_dir=path.with_name("b"), port=None),
        pytest.raises(OpenError, match="stores are never merged"),
    ):
        pykvd.open(path, joining, timeout=60)


def test_reconnecting_raises_if_the_data_directory_is_replaced_while_the_daemon_restarts(
    path, monkeypatch
):
    def replace_and_answer(*_):
        swap_for_copy(path / "member")
        return protocol.Ready(False)

    with closing(Attachment.of(path, None)) as attachment:
        attachment.open(60)
        kill(path)
        monkeypatch.setattr(attachment, "_attempt", replace_and_answer)
        with pytest.raises(OpenError, match="open the directory again"):
            attachment.ensure(clocks.monotonic() + 60)


def test_daemon_start_fails_if_its_directory_was_replaced_after_being_locked(path, monkeypatch):
    files = Files(str(path))
    (path / "daemon").mkdir(parents=True)
    Path(files.lock).touch()
    monkeypatch.chdir(path / "daemon")
    swap_for_copy(path)
    with closing(Pins()) as pins:
        monkeypatch.setattr(process, "Pins", lambda: pins)
        with pytest.raises(OpenError, match="removed or renamed"):
            process._pin(files)


def test_the_file_listing_a_clients_locks_is_recreated_if_deleted_between_open_and_flock(
    tmp_path, monkeypatch
):
    flock, removed = fcntl.flock, []

    def remove_first(*arguments):
        if not removed:
            removed.extend(tmp_path.iterdir())
            removed[0].unlink()
        flock(*arguments)

    monkeypatch.setattr(fcntl, "flock", remove_first)
    with closing(owned_locks.OwnedLocks(tmp_path)) as held:
        held.add(7, 8, lambda: True)
        assert [each.read_bytes() for each in tmp_path.iterdir()] == [owned_locks.RECORD.pack(7, 8)]
