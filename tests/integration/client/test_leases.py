"""Leases."""

from __future__ import annotations

import asyncio
import threading
from typing import TYPE_CHECKING

import pytest

from pykvd.client import AsyncClient, Client, LeaseNotFound
from pykvd.client.aio import renewing
from pykvd.client.errors import LeaseExists
from tests.harness import Server, wait_until

if TYPE_CHECKING:
    from tests.integration.client.blocked import Making


def test_leaving_a_leases_with_block_revokes_the_lease_and_deletes_its_keys(
    client: Client, name: str
) -> None:
    with client.lease(30) as lease:
        client.put(name, "", lease=lease)
        info = lease.info(keys=True)
        assert (info.id, info.granted_ttl, info.keys) == (lease.id, 30, [name.encode()])
        assert 0 < info.ttl <= 30
        assert lease.refresh() == 30
        assert lease.id in client.leases()
        found = client.get(name)
        assert found is not None
        assert found.lease == lease.id
        assert lease.alive
    assert client.get(name) is None
    assert not lease.alive
    with pytest.raises(LeaseNotFound):
        lease.refresh()
    with pytest.raises(LeaseNotFound):
        lease.revoke()
    assert lease.info().ttl == -1


def test_a_lease_can_have_a_chosen_id_and_a_duplicate_id_raises(client: Client) -> None:
    with client.lease(30, id=4711) as lease:
        assert lease.id == 4711
        with pytest.raises(LeaseExists):
            client.lease(30, id=4711)
        same = client.existing_lease(4711)
        assert (same.id, same.ttl) == (4711, 30)
    with pytest.raises(LeaseNotFound):
        client.existing_lease(4711)


@pytest.mark.in_ci("pykvd-*")
def test_leases_in_with_blocks_are_renewed_while_an_unmanaged_lease_expires(
    client: Client, name: str
) -> None:
    with client.lease(4) as kept, client.lease(4) as other:
        forgotten = client.lease(4)
        client.put(name, "", lease=kept)
        client.put(name + "other", "", lease=other)
        client.put(name + "forgotten", "", lease=forgotten)
        wait_until(lambda: client.get(name + "forgotten") is None, "an expiry")
        assert client.get(name)
        assert client.get(name + "other")
        assert kept.alive


def test_a_lease_revoked_by_another_client_stops_being_alive(
    make: Making, client: Client, server: Server
) -> None:
    with client.lease(2) as lease:
        make(server.endpoint).existing_lease(lease.id).revoke()
        wait_until(lambda: not lease.alive, "the loss to be noticed")


def test_a_kept_alive_lease_is_reported_lost_when_the_server_stays_down(
    make: Making, own_server: Server
) -> None:
    client = make(own_server.endpoint)
    lease = client.lease(2)
    lease.keep_alive()
    own_server.kill()
    wait_until(lambda: not lease.alive, "the loss to be noticed")


def test_a_kept_alive_lease_and_its_key_survive_a_server_kill_and_restart(
    make: Making, own_server: Server, name: str
) -> None:
    client = make(own_server.endpoint)
    with client.lease(10) as lease:
        client.put(name, "", lease=lease)
        own_server.kill()
        own_server.start()
        assert client.get(name, timeout=20)
        assert lease.alive
    assert client.get(name) is None


@pytest.mark.long
@pytest.mark.parametrize("way", ["own", "existing", "again and again"])
def test_a_lease_whose_keep_alive_starts_late_is_renewed_in_time(
    client: Client, name: str, way: str
) -> None:
    lease, witness = client.lease(7), client.lease(8)
    client.put(name, "", lease=lease)
    wait_until(lambda: lease.info().ttl < 2, "the last third of its time")
    kept = client.existing_lease(lease.id) if way == "existing" else lease
    kept.keep_alive()

    def is_over():
        if way == "again and again":
            kept.keep_alive()
        return witness.info().ttl < 0

    wait_until(is_over, "an expiry")
    assert client.get(name)
    assert kept.alive


def test_leases_and_locks_count_as_lost_once_the_clock_passes_their_deadline(
    client, name, monkeypatch
):
    unrenewed = client.lease(600)  # another client may renew it
    with (
        client.lease(600) as lease,
        client.lock(name + "lock", ttl=600) as lock,
        client.election(name + "election", ttl=600) as election,
        client.register(name, ttl=600) as registration,
        monkeypatch.context() as patch,
    ):
        clock, me = client._engine.clock, threading.current_thread()
        # Only this thread has woken from the pause.
        patch.setattr(
            client._engine, "clock", lambda: clock() + 601 * (threading.current_thread() is me)
        )
        assert {lease.alive, lock.locked, election.leading, registration.registered} == {False}
        assert unrenewed.alive


async def test_a_lease_that_was_kept_alive_twice_leaves_no_task_behind_its_closed_client(server):
    async with AsyncClient(server.endpoint) as client:
        lease = await client.lease(60)
        lease.keep_alive()
        lease.keep_alive()
    await asyncio.sleep(5 * renewing.DELAY)
    assert asyncio.all_tasks() == {asyncio.current_task()}
