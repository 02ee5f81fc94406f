"""Data below the name of a lock blocks nobody, and every holder blocks everybody."""

import logging
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.client import Client, ElectionNoLeader, put
from pykvd.client.locks import line
from pykvd.pb.v3lock_pb2 import LockRequest
from tests import harness
from tests.harness import PYKVD, methods, running, wait_until


def store_data(client, name):
    for key in ("state", "2024", "2024"):
        client.put(f"{name}/{key}", "data")


def test_plain_keys_under_a_locks_name_do_not_block_the_lock(client, name, monkeypatch):
    monkeypatch.setattr(line, "PAGE", 2)
    store_data(client, name)
    other = client.lock(name)
    with client.lock(name, timeout=10):
        client.txn().then(*(put(f"{name}/waiters/{n}", "") for n in range(9))).commit()
        assert not other.acquire(blocking=False)
        assert not other.acquire(timeout=1)
    wait_until(lambda: other.acquire(blocking=False), "the free lock")
    other.release()
    with client.double_barrier(name, 1):
        pass


def test_plain_keys_under_an_elections_name_are_not_taken_for_a_leader(client, name):
    store_data(client, name)
    election = client.election(name, value="me", timeout=10)
    with pytest.raises(ElectionNoLeader):
        election.leader()
    with ThreadPoolExecutor(1) as pool, election.observe() as observer:
        seen = pool.submit(next, observer)
        store_data(client, name)
        with election:
            assert seen.result(30).value == election.leader().value == b"me"


@pytest.mark.filterwarnings("ignore:the key .* is no contender")
def test_a_leased_key_blocks_a_lock_until_it_is_rewritten_without_a_lease(
    client, name, caplog, monkeypatch
):
    monkeypatch.setattr(line, "LONG_WAIT_S", 0.01)
    caplog.set_level(logging.WARNING, "pykvd.client")
    client.put(key := f"{name}/state", "secret", ttl=600)
    with pytest.raises(TimeoutError, match=re.escape(key)), client.election(name, timeout=0.2):
        pass
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.lock(name).acquire, timeout=30)
        wait_until(lambda: f"still waiting for {name!r}: the key {key!r}" in caplog.text, "the log")
        with pytest.raises(TimeoutError, match=re.escape(key)), client.lock(name, timeout=0.2):
            pass
        client.put(key, "")
        assert waiting.result()


def test_a_lock_stays_held_after_its_holder_rewrites_the_lock_key(client, name, monkeypatch):
    monkeypatch.setattr(line, "POLL_S", 0.02)
    other = client.lock(name)
    with ThreadPoolExecutor(1) as pool:
        with client.lock(name) as lock:
            client.put(lock.key, "a note")
            assert not other.acquire(blocking=False)
            waiting = pool.submit(other.acquire, timeout=30)
            wait_until(lambda: client.count(name, prefix=True) == 2, "the waiter")
        assert waiting.result()


def test_an_observer_sees_the_next_leader_although_the_old_leaders_key_remains(
    client, name, monkeypatch
):
    monkeypatch.setattr(line, "POLL_S", 0.02)
    election = client.election(name, value="me", timeout=20)
    with ThreadPoolExecutor(1) as pool, election.observe() as observer:
        with election:
            assert next(observer).value == b"me"
            client.put(election.key, "a note")
            assert next(observer).value == b"a note"
        with election:
            assert pool.submit(next, observer).result(20).key == election.key


def test_a_lock_taken_through_the_lock_service_without_a_lease_blocks_clients(server, client, name):
    with harness.Client(server.endpoint) as raw:
        raw.call(methods.LOCK, LockRequest(name=name.encode()))
    assert not client.lock(name).acquire(blocking=False)


def test_pykvctl_lock_is_not_blocked_by_plain_keys_under_its_name():
    with running(PYKVD) as server, Client(server.endpoint) as client:
        store_data(client, "x")
        command = [sys.executable, "-m", "pykvctl", "--endpoints", server.endpoint]
        command += ["lock", "x", "--", sys.executable, "-c", "print('ran')"]
        assert subprocess.check_output(command, text=True, timeout=30) == "ran\n"
