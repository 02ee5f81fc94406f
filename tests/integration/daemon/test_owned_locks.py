"""What a process holds ends with the process, and never before."""

import asyncio
import os
import signal
import subprocess
from contextlib import contextmanager

import pytest

import pykvd
from pykvd.daemon import reaper
from pykvd.daemon.owned_locks import PREFIX, RECORD, RECORDS
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.commands import Command
from tests.harness import wait_until
from tests.integration.daemon.processes import BIN, kill, python, running, starts

LOCK = "db = pykvd.open(path)\ndb.lock('held/lock', ttl=600).acquire()\n"
EVERYTHING = """
import asyncio
db = pykvd.open(path, user="app", password="secret")
view, lease = db.namespace("held/"), db.lease(600)
view.lock("lock", ttl=600).acquire()
view.lock("given", lease=lease).acquire()
view.election("election", ttl=600).campaign()
view.double_barrier("barrier", 1, ttl=600).enter()
view.register("registration", ttl=600)
db.queue("stays/jobs").put("")
db.queue("stays/jobs").claim(ttl=600).__enter__()
db.put("stays/ttl", "", ttl=600)
db.put("stays/leased", "", lease=lease)

async def hold():
    other = await pykvd.open_async(path, user="app", password="secret")
    await other.lock("held/async", ttl=600).acquire()

asyncio.new_event_loop().run_until_complete(hold())
"""


@contextmanager
def holder(code, path, *wrapper):
    with running(*wrapper, *python(f"{code}\nprint(flush=True)\ninput()", path)) as process:
        assert process.stdout.readline() == "\n"
        yield process


def held(db):
    return db.count("held/", prefix=True) + db.count("stays/jobs#/worker/", prefix=True)


def wait_for_looks(path):
    """Until the daemon has dealt with all files: it removes those of nobody, even damaged ones."""
    for _ in range(2):
        (file := path / "daemon" / f"{PREFIX}nobody").write_bytes(b"x" * 21)
        wait_until(lambda: not file.exists(), "the daemon's look", 20)


def test_killing_a_client_process_frees_its_locks_and_claims_but_keeps_its_ttl_keys(path):
    with pykvd.open(path, pykvd.Config(bcrypt_cost=4), user="root", password="secret") as db:
        for user in ("root", "app"):
            db.auth.add_user(user, "secret")
            db.auth.grant_role(user, "root")
        db.auth.enable()
        with db.lock("mine", on_lost="raise"):
            with holder(EVERYTHING, path):
                assert held(db) == 8
            wait_until(lambda: not held(db), "the release", 20)
        assert db.count("stays/", prefix=True) == 4
        assert db.queue("stays/jobs").counts() == (1, 0, 0, 0)
    wait_until(lambda: not list(path.glob(f"daemon/{PREFIX}*")), "the files' removal")


DIES_BEFORE_THE_ANSWER = """
from pykvd.client.services import expiring

def hold(*arguments, write=expiring.write_with_leases):
    yield from write(*arguments)
    print(flush=True)
    input()

expiring.write_with_leases = hold
"""


def test_a_lock_is_freed_if_its_process_dies_before_receiving_the_acquire_response(path):
    with pykvd.open(path) as db:
        with holder(DIES_BEFORE_THE_ANSWER + LOCK, path):
            assert held(db)
        wait_until(lambda: not held(db), "the release", 20)


def test_the_lease_of_a_dead_process_is_freed_even_if_its_grant_was_not_yet_applied(
    tmp_path, monkeypatch
):
    async def at_once(function, *arguments):
        return function(*arguments)

    async def run():
        config = pykvd.Config(data_dir=tmp_path / "data")
        async with pykvd.Server(config, port=None) as server:
            node = server._running.node
            grant = node.writes.proposals.execute(
                Command.LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=600)
            )
            with monkeypatch.context() as patch:
                patch.setattr(asyncio, "to_thread", at_once)
                await asyncio.gather(grant, reaper.reap(server, tmp_path))
            assert not node.applier.lessor.leases

    (tmp_path / f"{PREFIX}dead").write_bytes(RECORD.pack(7, 0))
    asyncio.run(run())


def test_a_frozen_holder_keeps_its_lock_across_daemon_restarts_until_it_dies(path):
    reads = "import glob\nfor name in glob.glob(path + '/daemon/holdings*'): open(name).close()"
    with holder(f"{LOCK}db.close()\n{reads}", path) as process, pykvd.open(path, timeout=60) as db:
        process.send_signal(signal.SIGSTOP)
        kill(path)
        assert held(db)
        wait_for_looks(path)
        assert held(db)
        db.wait_stopped()
    with pykvd.open(path) as db:
        assert not held(db)


def test_the_locks_of_a_parent_and_its_forked_child_are_freed_separately(path):
    code = f"""{LOCK}
if os.fork():
    input()
db.lock('held/child', ttl=600).acquire()
if not os.fork():
    db.close()
    sys.exit()
os.wait()
"""
    with pykvd.open(path) as db:
        with holder(code, path) as parent:
            parent.kill()
            wait_until(lambda: not db.count("held/lock", prefix=True), "the parent's lock", 20)
            wait_for_looks(path)
            assert held(db) == 1
        wait_until(lambda: not held(db), "the child's lock", 20)


@pytest.mark.long
def test_the_lock_of_a_process_in_another_pid_namespace_is_freed_only_at_its_death(path):
    unshare = ("unshare", "--pid", "--fork", "--mount-proc")
    if os.geteuid() or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("needs root")
    with pykvd.open(path) as db:
        with holder(LOCK, path, *unshare):
            wait_for_looks(path)
            assert held(db)
        wait_until(lambda: not held(db), "the release", 20)


def test_a_process_taking_many_locks_keeps_a_bounded_owner_file_and_frees_them_on_death(path):
    code = f"{LOCK}for _ in range({RECORDS + 8}):\n    with db.lock('short'): pass"
    with pykvd.open(path) as db:
        with holder(code, path):
            [file] = path.glob(f"daemon/{PREFIX}*")
            assert file.stat().st_size <= (RECORDS + 2) * RECORD.size
        wait_until(lambda: not held(db), "the release", 20)


def test_killing_pykvctl_lock_frees_its_lock_unless_it_runs_a_program(path):
    lock = (BIN / "pykvctl", "--endpoints", path, "lock", "--ttl=600")
    with (
        pykvd.open(path) as db,
        running(*lock, "held/alone") as alone,
        running(*lock, "held/program", "--", "sh", "-c", "echo; sleep 600") as wrapper,
    ):
        for process in (wrapper, alone):
            assert process.stdout.readline()
            process.kill()
        wait_until(lambda: not db.count("held/alone", prefix=True), "the release", 20)
        wait_for_looks(path)
        assert held(db) == 1


def test_a_daemon_handover_keeps_locks_and_still_frees_them_when_the_holder_dies(path):
    with holder(LOCK, path) as process, pykvd.open(path, pykvd.Config(max_txn_ops=200)) as db:
        assert starts(path) == 2
        wait_for_looks(path)
        assert held(db)
        process.kill()
        wait_until(lambda: not held(db), "the release", 20)
