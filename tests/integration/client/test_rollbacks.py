"""A member confirms a watch below a revision that the client has seen."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.client import Client, errors
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered


@pytest.fixture
def roll_back(own_server, tmp_path):
    """Takes the store back from above revision 50 to 2."""
    with Client(own_server.endpoint) as client:
        client.put("k", "saved")
        own_server.kill()
        shutil.copytree(own_server.data, tmp_path / "copy")
        own_server.start()
        wait_until(lambda: client.get("k"), "the server")
        for _ in range(50):
            client.put("k", "lost")

    def restore():
        own_server.kill()
        shutil.rmtree(own_server.data)
        shutil.move(tmp_path / "copy", own_server.data)
        own_server.start()

    return restore


def test_a_new_watch_on_any_member_does_not_replay_the_clients_own_earlier_write(make):
    with clustered() as cluster:
        cluster.start()
        client = make([member.endpoint for member in cluster])
        for number in range(100):
            for _ in range(number % 3):  # calls go to the members in turn
                client.get("other")
            client.put("status", "queued")
            with client.watch("status") as watch:
                client.put("status", "done")
                assert watch.get(timeout=20).value == b"done"


def test_after_the_store_revision_goes_backwards_open_watches_raise_and_new_watches_work(
    make, own_server, roll_back
):
    client = make(own_server.endpoint)
    old, future = client.namespace("app/").watch("k"), client.watch("k", start_revision=60)
    roll_back()
    with pytest.raises(errors.Compacted, match="from revision 52, and is now at 2") as raised:
        old.get(timeout=20)
    assert (type(raised.value), raised.value.compact_revision) == (errors.StoreRolledBack, 2)
    with pytest.raises(errors.StoreRolledBack):
        client.watch("k", start_revision=old.revision + 1).get(timeout=20)
    new = client.watch("k"), client.watch("k", start_revision=3)
    for _ in range(60):
        client.put("k", "new")
    assert [each.get(timeout=20).revision for each in (*new, future)] == [3, 3, 60]


@pytest.mark.in_ci("pykvd-*")
def test_waiting_recipes_and_watches_fail_or_recover_after_a_store_rollback(
    make, own_server, roll_back
):
    holder, client = Client(own_server.endpoint), make(own_server.endpoint)
    holder.lock("printer").acquire()
    holder.election("cron").campaign("old")
    holder.barrier("gate").hold()
    observer = client.election("cron").observe()
    next(observer)

    async def work(_):
        return "led"

    command = [sys.executable, "-m", "pykvctl", "--endpoints", own_server.endpoint]
    with (
        subprocess.Popen(
            [*command, "watch", "k", "--rev=52"], stdout=subprocess.PIPE, stderr=subprocess.PIPE
        ) as watching,
        ThreadPoolExecutor(7) as pool,
    ):
        try:
            assert watching.stdout.readline() == b"PUT\n"
            lock = pool.submit(client.lock("printer").acquire)
            meeting = pool.submit(client.double_barrier("meeting", 2).enter)
            lead = pool.submit(client.lead, "cron", work if make.kind == "async" else bool)
            gate = pool.submit(client.barrier("gate").wait)
            job = pool.submit(client.queue("jobs").get)
            leader = pool.submit(any, (each.value == b"new" for each in observer))
            wait_until(lambda: len(client._engine.watches._by_id) == 6, "all to wait")
            holder.close()
            roll_back()
            other = make(own_server.endpoint)
            other.queue("jobs").put("job")
            assert lead.result(30)
            other.election("cron").campaign("new")
            assert [each.result(30) for each in (gate, job, leader)] == [None, b"job", True]
            assert lock.result(30)
            assert isinstance(meeting.exception(30), errors.LeaseLost)
            said = watching.communicate(timeout=30)[1]
            assert b"watch was canceled (the store went back from revision" in said
            assert watching.returncode == 5
        finally:
            watching.kill()
            client.close()
