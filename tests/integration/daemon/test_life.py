"""The daemon's start, death and end."""

import asyncio
import os
import shutil
import signal
import stat
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import pykvd
from pykvd.client import Unavailable, put
from pykvd.common.sockets.dialling import accepts_connections
from tests.harness import free_port, freeze, wait_until
from tests.harness.files import contents
from tests.harness.server import log_lines
from tests.integration.daemon.processes import (
    daemon,
    daemons,
    has_ended,
    kill,
    output,
    python,
    running,
    starts,
    wait_for_reason,
)

USER = (
    "db = pykvd.open(path); db.put(f'users/{os.getpid()}', ''); print('open', flush=True); input()"
)


@pytest.mark.quick
def test_processes_that_open_at_once_share_one_server(path):
    with ExitStack() as stack:
        command = python(f"pykvd.open; print(flush=True); input(); {USER}", path)
        users = [stack.enter_context(running(*command)) for _ in range(10)]
        for each in users:
            each.stdout.readline()
        for each in users:
            print(file=each.stdin, flush=True)
        assert {each.stdout.readline() for each in users} == {"open\n"}
        with pykvd.open(path) as db:
            assert db.count("users/", prefix=True) == 10
        assert (starts(path), daemons(path)) == (1, [daemon(path)])


@pytest.mark.quick
def test_the_daemon_outlives_ctrl_c_and_ends_cleanly_after_its_last_user_is_killed(path):
    with running(*python(USER, path)) as first:
        first.stdout.readline()
        server = daemon(path)
        with running(*python(USER, path)) as last:
            last.stdout.readline()
            os.killpg(first.pid, signal.SIGINT)
            first.wait()
            with pykvd.open(path) as db:
                assert db.count("users/", prefix=True) == 2
            with pytest.raises(TimeoutError, match="still in use"):
                db.wait_stopped(0.3)
            assert (starts(path), os.getsid(server.pid)) == (1, server.pid)
    wait_until(lambda: has_ended(server), "the daemon's end")
    left = {each.name for each in (path / "daemon").iterdir()}
    assert left == {"pid", "settings.json", "server.log", "stderr", "stopped"}


def test_the_daemon_inherits_no_process_state_and_is_no_child_of_its_caller(path):
    program = """
import psutil, signal, threading
signal.signal(signal.SIGTERM, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.environ["NOTIFY_SOCKET"] = "@application"
read, write = os.pipe()
os.set_inheritable(write, True)
os.close(0)
os.mkdir("gone"); os.chdir("gone"); os.rmdir("../gone")
db = pykvd.open(path)
os.close(write)
assert os.read(read, 1) == b""
assert (psutil.Process().children(), threading.active_count()) == ([], 1)
assert "NOTIFY_SOCKET" not in psutil.Process(int(open(path + "/daemon/pid").read())).environ()
db.wait_stopped()
"""
    output(*python(program, path), cwd=path.parent)


def test_an_applications_module_does_not_shadow_the_daemons_imports(path):
    (path.parent / "lmdb.py").write_text("raise SystemExit")
    output(*python("pykvd.open(path).put('k', 'v')", path), cwd=path.parent)


def test_a_folder_early_on_sys_path_does_not_hide_the_standard_library_from_the_daemon(path):
    (early := path.with_name("early")).mkdir()
    for name in ("types", "secrets", "queue", "mmap"):
        (early / f"{name}.py").write_text("raise SystemExit")
    program = f"""
import mmap, psutil, queue, secrets
sys.path[:0] = {str(early)!r}, "/second"
with pykvd.open(path) as db, open(f"{{path}}/daemon/pid") as pid:
    db.put("k", "v")
    print(psutil.Process(int(pid.read())).environ()["PYTHONPATH"])
"""
    assert f":{early}:/second:" in output(*python(program, path))


@pytest.mark.parametrize("form", ["package", "zip"])
def test_the_daemon_runs_the_applications_sitecustomize_and_not_that_of_the_library(path, form):
    early = path.with_name("early")
    (early / "sitecustomize").mkdir(parents=True)
    ran = path.with_name("ran")
    (early / "sitecustomize/__init__.py").write_text(f"open({str(ran)!r}, 'w').close()")
    entry = shutil.make_archive(early, "zip", early) if form == "zip" else str(early)
    output(*python(f"sys.path.insert(0, {entry!r}); pykvd.open(path).wait_stopped()", path))
    assert ran.exists()


def test_subreaper_process_that_opens_a_store_has_no_zombie_after_the_daemon_exits(path):
    """As the first process of a container does."""
    program = """
import ctypes, psutil, time
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)  # PR_SET_CHILD_SUBREAPER
with pykvd.open(path) as db:
    assert len(psutil.Process().children()) == 1
db.wait_stopped()
while psutil.Process().children():
    time.sleep(0.05)
"""
    output(*python(program, path))


def test_a_forked_child_keeps_the_daemon_running_after_its_parent_closes_the_client(path):
    program = "db = pykvd.open(path)\nif os.fork(): db.close()\nelse: input(); print(db.get('k'))"
    with running(*python(program, path)) as parent:
        assert parent.wait() == 0
        with pytest.raises(TimeoutError):
            pykvd.open(path).wait_stopped(0.3)
        assert parent.communicate("\n")[0] == "None\n"


def test_callers_that_arrive_while_the_daemon_stops_get_a_new_daemon(path):
    with ThreadPoolExecutor() as pool:
        db = pykvd.open(path)
        for count in range(1, 4):
            db.put("k", "")
            ending = pool.submit(db.wait_stopped)
            log = path / "daemon" / "server.log"
            wait_until(lambda: log.read_text().count("no process uses") == count, "it", pause=0)  # noqa: B023
            db = pykvd.open(path)
            assert db.get("k").version == count
            ending.result()
        db.close()
    assert starts(path) == 4


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_watches_mirrors_and_locks_continue_after_the_daemon_is_killed(path, number):
    with (
        pykvd.open(path, timeout=60) as db,
        pykvd.open(path, timeout=60) as other,
        db.watch("k") as watch,
        db.mirror("k") as mirror,
        db.lock("lock", ttl=60, on_lost="raise") as lock,
    ):
        db.put("k", "1")
        server = daemon(path)
        server.send_signal(number)
        wait_until(lambda: has_ended(server), "its death")
        assert not other.lock("lock").acquire(blocking=False)
        assert db.txn().when(lock.held()).then(put("k", "2")).commit()
        assert [watch.get(timeout=30).value for _ in range(2)] == [b"1", b"2"]
        mirror.wait(timeout=30)
        assert mirror[""] == b"2"
    assert starts(path) == 2


@pytest.mark.quick
def test_client_that_reconnects_after_a_daemon_kill_keeps_the_new_daemon_from_exiting(path):
    with pykvd.open(path) as db:
        db.put("k", "v")
        kill(path)
        starter = pykvd.open(path)
        db.namespace("k/").close()
        assert db.get("k")
        with pytest.raises(TimeoutError):
            starter.wait_stopped(0.3)


def test_a_killed_daemon_with_a_tcp_port_is_restarted_even_if_its_client_is_idle(path):
    port = free_port()
    with pykvd.open(path, pykvd.Config(listen_client_urls=f"http://127.0.0.1:{port}")):
        kill(path)
        wait_until(lambda: accepts_connections(("127.0.0.1", port), 5), "the port")


async def test_open_async_gives_a_client_that_survives_a_killed_daemon(path):
    async with pykvd.open_async(path, timeout=60) as db, db.watch("k") as watch:
        assert isinstance(db, pykvd.AsyncClient)
        await db.put("k", "1")
        await asyncio.to_thread(kill, path)
        assert await db.get_text("k") == "1"
        await db.put("k", "2")
        assert [(await watch.get(timeout=30)).value for _ in range(2)] == [b"1", b"2"]
        with pytest.raises(TypeError, match="open_async"):
            async with pykvd.open(path):
                pass
    await db.wait_stopped()
    with pykvd.serve(data_dir=path, port=None):
        pass


async def test_open_async_can_be_cancelled_while_its_daemon_waits_for_peers(path):
    own, other = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    config = pykvd.Config(join=[own, other], listen_peer_urls=own)
    with pytest.raises(TimeoutError, match=r"^$"):
        async with asyncio.timeout(1):
            await pykvd.open_async(path, config, start_timeout=1000)


@pytest.mark.parametrize("has_proc", [True, False])
async def test_open_works_in_a_long_path_with_special_characters(path, has_proc, monkeypatch):
    if not has_proc:
        monkeypatch.delattr(os, "O_PATH")
    path = path / ("long " * 40) / "a,b:c%20#?é"
    with pykvd.open(path) as db:
        db.put("k", "v")
        async with pykvd.open_async(path) as other:
            assert await other.get_text("k") == "v"


@pytest.mark.quick
def test_the_daemon_has_no_tcp_port_and_only_its_owner_reaches_its_sockets(path):
    (path / "daemon").mkdir(parents=True)
    (path / "daemon").chmod(0o777)
    with pykvd.open(path, pykvd.Config(quota_backend_bytes=1 << 30)):
        assert daemon(path).net_connections("inet") == []
        assert stat.S_IMODE((path / "daemon").stat().st_mode) == 0o700
        assert {each.parent.name for each in path.rglob("*") if each.is_socket()} == {"daemon"}


def test_old_daemon_and_client_neither_recreate_a_deleted_data_dir_nor_harm_its_replacement(path):
    with pykvd.open(path) as db:
        db.put("k", "old")
        old = daemon(path)
        freeze(old.pid)
        shutil.rmtree(path)
        with pykvd.open(path) as new:
            old.resume()
            wait_until(lambda: has_ended(old), "the old daemon's end")
            assert (new.get("k"), starts(path)) == (None, 1)
        new.wait_stopped()
        shutil.rmtree(path)
        error = wait_for_reason(lambda: db.get("k", timeout=0.5), "the directory was removed")
        assert isinstance(error, Unavailable)
    assert not path.exists()


def files_and_log(path):
    files = contents(path / "daemon")
    return files, log_lines(files.pop(path / "daemon" / "server.log")[1].decode())


def test_a_daemon_whose_directory_is_replaced_exits_and_its_client_refuses_the_new_store(path):
    with pykvd.open(path) as db:
        db.put("k", "old")
        old = daemon(path)
        freeze(old.pid)
        moved = path.rename(path.with_name("moved"))
        with pykvd.open(path) as new:
            successor = files_and_log(path)
            old.resume()
            wait_until(lambda: has_ended(old), "the old daemon's end")
            wait_for_reason(lambda: db.put("k", "v", timeout=0.2), f"{path} was replaced")
            assert files_and_log(path) == successor
            assert new.get("k") is None
    assert f"{path} was replaced" in (moved / "daemon" / "server.log").read_text()
    with pykvd.open(moved) as db:
        assert db.get_text("k") == "old"


def test_a_client_whose_store_was_deleted_raises_instead_of_starting_an_empty_store(path):
    with pykvd.open(path) as db:
        old = daemon(path)
        freeze(old.pid)  # or it may notice, and write, before all is removed
        shutil.rmtree(path / "member")
        old.resume()
        wait_until(lambda: has_ended(old), "the daemon's end", 10)
        wait_for_reason(lambda: db.get("k", timeout=0.2), "member/db was removed")
    assert os.listdir(path) == ["daemon"]
