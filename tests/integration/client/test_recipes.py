"""Locks, elections, barriers, queues, transactional memory."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor, wait
from typing import TYPE_CHECKING

import pytest

from pykvd.client import (
    Client,
    ElectionNoLeader,
    ElectionNotLeader,
    KeyExists,
    SessionExpired,
    TooManyClients,
    put,
)
from tests.harness import wait_until

if TYPE_CHECKING:
    from tests.harness import Server
    from tests.integration.client.blocked import Making


def waiters(client: Client, name: str) -> int:
    return client.count(f"{name}/", prefix=True)


def test_threads_contending_for_a_lock_exclude_each_other_and_get_rising_fencing_tokens(
    client: Client, name: str
) -> None:
    fences = []
    leases = set(client.leases())

    def work() -> None:
        with client.lock(name) as lock:
            assert client.txn().when(lock.held()).then(put(name + "x", "")).commit()
            fences.append(lock.revision)
            before = client.get(name)
            client.put(name, str(int(before.value if before else 0) + 1))

    with ThreadPoolExecutor(4) as pool:
        for done in [pool.submit(work) for _ in range(12)]:
            done.result(60)
    total = client.get(name)
    assert total is not None
    assert total.value == b"12"
    assert fences == sorted(fences)
    assert waiters(client, name) == 0
    assert set(client.leases()) <= leases


def test_a_waiter_gets_a_lock_whose_key_is_older_than_the_last_compaction(
    client: Client, name: str
) -> None:
    """Of a contender with the same lease, whose key is as old as the lock."""
    with client.lease(60) as lease:
        held = client.lock(name, lease=lease)
        held.acquire()
        client.compact(client.put(name, "").revision)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(client.lock(name, lease=lease).acquire, timeout=60)
            assert not wait([waiting], 0.1).done
            held.release()
            assert waiting.result()


def test_a_held_lock_refuses_other_callers_until_it_is_released(client: Client, name: str) -> None:
    mine, other = client.lock(name), client.lock(name)
    assert mine.acquire()
    assert mine.key == f"{name}/{mine.lease.id:x}".encode() if mine.lease else False
    with pytest.raises(RuntimeError):
        mine.acquire()
    assert not other.acquire(blocking=False)
    assert not other.acquire(timeout=0.2)
    assert (other.key, waiters(client, name)) == (b"", 1)
    held = mine.held()
    mine.release()
    assert not client.txn().when(held).commit()
    with pytest.raises(RuntimeError):
        mine.release()
    assert other.acquire(blocking=False)
    other.release()


def test_the_lock_of_a_closed_client_becomes_free_after_its_ttl(
    make: Making, server: Server, name: str
) -> None:
    client, dead = make(server.endpoint), make(server.endpoint)
    assert dead.lock(name, ttl=2).acquire()
    dead.close()
    lock = client.lock(name)
    assert lock.acquire(timeout=20)
    lock.release()


def test_a_lock_waiter_whose_lease_is_revoked_raises_session_expired(
    client: Client, name: str
) -> None:
    with client.lock(name, on_lost="ignore"), client.lease(30) as lease:
        waiting = client.lock(name, lease=lease)
        with ThreadPoolExecutor(1) as pool:
            outcome = pool.submit(waiting.acquire)
            wait_until(lambda: waiters(client, name) == 2, "the waiter's key")
            lease.revoke()
            holder = client.range(f"{name}/", prefix=True)[0]
            client.delete(holder.key)
            with pytest.raises(SessionExpired):
                outcome.result(30)


def test_the_next_candidate_leads_after_the_leader_resigns(client: Client, name: str) -> None:
    first, second = client.election(name), client.election(name)
    with pytest.raises(ElectionNoLeader):
        first.leader()
    with pytest.raises(ElectionNotLeader):
        first.proclaim("nothing")
    assert first.campaign("one")
    assert not second.campaign("two", timeout=0.2)
    assert (first.leader().value, waiters(client, name)) == (b"one", 1)
    with first.observe() as observer:
        assert next(observer).value == b"one"
        first.proclaim("uno")
        assert next(observer).value == b"uno"
        with ThreadPoolExecutor(1) as pool:
            elected = pool.submit(second.campaign, "two")
            wait_until(lambda: waiters(client, name) == 2, "the candidate")
            held = first.held()
            first.resign()
            assert elected.result(30)
        assert not client.txn().when(held).commit()
        assert next(observer).value == b"two"
        assert second.revision > first.revision
        second.resign()


def test_an_election_observer_started_without_a_leader_sees_the_first_leader(
    client: Client, name: str
) -> None:
    election = client.election(name)
    with election.observe() as observer, ThreadPoolExecutor(1) as pool:
        seen = pool.submit(next, observer)
        assert election.campaign("me")
        assert seen.result(30).value == b"me"
        election.resign()


def test_a_barrier_blocks_waiters_until_it_is_released(client: Client, name: str) -> None:
    barrier = client.barrier(name)
    barrier.wait()
    barrier.hold()
    with pytest.raises(KeyExists):
        barrier.hold()
    with pytest.raises(TimeoutError):
        barrier.wait(timeout=0.1)
    with ThreadPoolExecutor(3) as pool:
        through = [pool.submit(client.barrier(name).wait, 30) for _ in range(3)]
        assert not any(one.done() for one in through)
        barrier.release()
        for one in through:
            one.result(30)


def test_a_double_barrier_lets_its_participants_enter_and_leave_together(
    client: Client, name: str
) -> None:
    inside: set[int] = set()
    most: list[int] = []

    def work(number: int) -> None:
        barrier = client.double_barrier(name, 3)
        barrier.enter(timeout=30)
        inside.add(number)
        wait_until(lambda: len(inside) == 3 or bool(most), "all to be inside")
        most.append(len(inside))
        barrier.leave(timeout=30)

    with ThreadPoolExecutor(3) as pool:
        for done in [pool.submit(work, number) for number in range(3)]:
            done.result(60)
    assert most == [3, 3, 3]
    assert waiters(client, name) == 0


def test_a_double_barrier_times_out_with_too_few_and_raises_with_too_many(
    client: Client, name: str
) -> None:
    with pytest.raises(TimeoutError):
        client.double_barrier(name, 2).enter(timeout=0.2)
    assert waiters(client, name) == 0
    alone = client.double_barrier(name, 1)
    alone.enter()
    with pytest.raises(TooManyClients):
        client.double_barrier(name, 1).enter()
    alone.leave()


def test_a_queue_delivers_each_item_once_in_fifo_order(client: Client, name: str) -> None:
    queue = client.queue(name)
    for item in ("a", "b", "c"):
        queue.put(item)
    assert [queue.get(timeout=10) for _ in range(3)] == [b"a", b"b", b"c"]
    with pytest.raises(TimeoutError):
        queue.get(timeout=0.2)
    with ThreadPoolExecutor(3) as pool:
        takers = [pool.submit(client.queue(name).get, 30) for _ in range(3)]
        for item in ("x", "y", "z"):
            queue.put(item)
        assert sorted(taker.result(30) for taker in takers) == [b"x", b"y", b"z"]


@pytest.mark.parametrize("kind_of_queue", ["queue", "priority_queue"])
def test_claimed_queue_items_are_redelivered_on_failure_and_deleted_on_success(
    client: Client, name: str, kind_of_queue: str
) -> None:
    queue = getattr(client, kind_of_queue)(name)
    rest = (1,) if kind_of_queue == "priority_queue" else ()
    for item in ("a", "b"):
        queue.put(item, *rest)

    def fail() -> None:
        with queue.claim() as first, queue.claim(timeout=10) as second:
            assert (first, second) == (b"a", b"b")
            with pytest.raises(TimeoutError, match="no job"), queue.claim(timeout=0.1):
                pass
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    for item in (b"a", b"b"):
        with queue.claim(timeout=10) as again:
            assert again == item
    assert client.count(name.rstrip("/"), prefix=True) == 0


def test_timeout_errors_of_watches_queues_and_barriers_name_what_was_awaited(
    client: Client, name: str
) -> None:
    with client.watch(name) as watch, pytest.raises(TimeoutError, match=r"no event within 0.1 s"):
        watch.get(timeout=0.1)
    with pytest.raises(TimeoutError, match="no job"):
        client.queue(name).get(timeout=0.1)
    client.barrier(name).hold()
    with pytest.raises(TimeoutError, match="barrier was not opened"):
        client.barrier(name).wait(timeout=0.1)


def test_two_locks_or_election_candidates_that_share_a_lease_still_exclude_each_other(
    client: Client, name: str
) -> None:
    with client.lease(30) as lease:
        mine, other = client.lock(name, lease=lease), client.lock(name, lease=lease)
        assert mine.acquire()
        assert not other.acquire(blocking=False)
        assert not other.acquire(timeout=0.1)
        assert client.txn().when(mine.held()).commit()
        mine.release()
        assert other.acquire(timeout=10)
        other.release()
        one, two = client.election(name, lease=lease), client.election(name, lease=lease)
        assert one.campaign("same")
        assert one.leading
        assert not two.campaign("same", timeout=0.1)
        assert not two.leading
        assert one.campaign("other")
        assert two.leader().value == b"other"
        one.resign()


def test_a_priority_queue_delivers_by_priority_and_then_in_fifo_order(
    client: Client, name: str
) -> None:
    queue = client.priority_queue(name)
    for item, priority in [("late", 10), ("first", 0), ("early", 9), ("early too", 9)]:
        queue.put(item, priority)
    taken = [queue.get(timeout=10) for _ in range(4)]
    assert taken == [b"first", b"early", b"early too", b"late"]
    with pytest.raises(TimeoutError):
        queue.get(timeout=0.2)


def test_closing_a_client_makes_its_blocked_lock_acquire_raise_and_removes_the_waiter_key(
    make: Making, server: Server, name: str
) -> None:
    client = make(server.endpoint)
    with client.lock(name):
        leases = len(client.leases())
        other = make(server.endpoint)
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(other.lock(name).acquire)
            wait_until(lambda: waiters(client, name) == 2, "the waiter's key")
            threading.Timer(0.1, other.close).start()
            with pytest.raises(RuntimeError, match="closed"):
                waiting.result(30)
        assert waiters(client, name) == 1
        assert len(client.leases()) == leases


def test_a_queue_does_not_consume_sibling_keys_that_start_with_its_name(
    client: Client, name: str
) -> None:
    client.put(f"{name}jobs-config", "kept")
    client.queue(f"{name}jobs2").put("theirs")
    queue = client.queue(f"{name}jobs")
    queue.put("one")
    queue.put("two")
    with queue.claim(timeout=30) as item:
        assert item == b"one"
    assert queue.get(timeout=30) == b"two"
    assert [kv.value for kv in client.range(name, prefix=True)] == [b"kept", b"theirs", b""]
