"""A lock with several holders."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from pykvd.client import Client, LeaseLost, SemaphoreMismatch
from pykvd.client.locks import line
from tests.harness import wait_until


def test_semaphore_waiters_get_freed_slots_in_fifo_order(client, name):
    def contenders(count):
        wait_until(lambda: client.count(name, prefix=True) == count, f"{count} contenders")

    holders = [client.semaphore(name, 3) for _ in range(3)]
    assert all(each.acquire(blocking=False) for each in holders)
    assert not client.semaphore(name, 3).acquire(blocking=False)
    with pytest.raises(TimeoutError, match=r"the semaphore .* was not free within 0\.05 s"):
        client.semaphore(name, 3, timeout=timedelta(milliseconds=50)).__enter__()
    with ThreadPoolExecutor(3) as pool:
        waits = []
        for number in range(3):
            contenders(3 + number)
            waits.append(pool.submit(client.semaphore(name, 3).acquire, timeout=60))
        contenders(6)
        for served, holder in enumerate((holders[1], holders[0], holders[2]), 1):
            holder.release()
            assert waits[served - 1].result()
            assert not any(each.done() for each in waits[served:])


@pytest.mark.parametrize("blocking", [True, False])
@pytest.mark.parametrize(("held", "other"), [(2, 3), (3, 2), (2, 1), (1, 2)])
def test_a_semaphore_caller_with_a_different_size_raises_a_mismatch(
    client, name, held, other, blocking
):
    newer = client.lock(name) if other == 1 else client.semaphore(name, other)
    with client.semaphore(name, held, on_lost="raise"):
        with pytest.raises(SemaphoreMismatch, match=f"n is {other} for this caller, but {held}"):
            newer.acquire(blocking=blocking)
        assert client.count(name, prefix=True) == 1
    assert newer.acquire(blocking=blocking)


def test_semaphore_acquire_waits_instead_of_failing_behind_a_waiter_with_a_wrong_size(client, name):
    with client.semaphore(name, 3), ThreadPoolExecutor(1) as pool:
        client.put(f"{name}/of-5/1", "", ttl=600)
        later = pool.submit(client.semaphore(name, 3).acquire, timeout=60)
        wait_until(lambda: client.count(name, prefix=True) == 3, "the waiter")
        client.delete(f"{name}/of-5/1")
        assert later.result()


@pytest.mark.parametrize("given", [False, True], ids=["own lease", "given lease"])
def test_one_thread_can_hold_all_semaphore_slots_and_a_further_acquire_raises(server, name, given):
    with Client(server.endpoint) as client:
        view = client.namespace(name)
        places = view.semaphore("s", 2, lease=view.lease(600) if given else None, on_lost="raise")
        with places:
            outer = places.key
            with places:
                assert places.key != outer
                with pytest.raises(RuntimeError, match="the semaphore is held already"):
                    places.acquire()
            assert [kv.key for kv in view.range("s/", prefix=True)] == [outer]
        assert not view.count("s/", prefix=True)


def test_deleting_a_semaphore_holders_key_frees_its_slot_and_raises_lease_lost(client, name):
    def lose():
        with client.semaphore(name, 2, on_lost="raise") as place:
            client.delete(place.key)
            assert client.semaphore(name, 2).acquire(blocking=False)
            assert not client.txn().when(place.held()).commit()

    with client.semaphore(name, 2, on_lost="raise"), pytest.raises(LeaseLost):
        lose()


def test_plain_keys_under_a_semaphores_name_take_no_slot(client, name, monkeypatch):
    monkeypatch.setattr(line, "PAGE", 2)
    for holder in range(3):
        assert client.semaphore(name, 3).acquire(blocking=False)
        for number in range(4):
            client.put(f"{name}/data{holder}{number}", "")
    assert not client.semaphore(name, 3).acquire(blocking=False)


def test_a_holder_of_a_nested_semaphore_name_takes_no_slot_of_the_parent(client, name):
    with client.semaphore(f"{name}/v1", 3):
        won = [client.semaphore(name, 3).acquire(blocking=False) for _ in range(4)]
    assert won == [True, True, True, False]
