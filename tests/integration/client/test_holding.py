"""A holder learns that its key was deleted, which is how an operator frees a stuck lock."""

import pytest

from pykvd.client import LeaseLost
from tests.harness import wait_until

HOLDS = {"lock": lambda lock: lock.locked, "election": lambda election: election.leading}

pytestmark = pytest.mark.parametrize("recipe", HOLDS)


@pytest.fixture(params=["own lease", "given lease"])
def lease(request, client):
    if request.param == "own lease":
        yield None
        return
    with client.lease(60) as given:
        yield given
        assert given.alive


def test_a_holder_notices_that_its_lock_or_election_key_was_deleted(client, name, recipe, lease):
    holder = getattr(client, recipe)(name, lease=lease, on_lost="raise")
    holder.__enter__()
    client.compact(client.put(f"{name}other", "").revision)
    client.delete(holder.key)
    wait_until(lambda: not HOLDS[recipe](holder), "the holder to notice")
    assert holder.lease.lost.is_set() == (lease is None)
    with pytest.raises(LeaseLost):
        holder.__exit__(None, None, None)
    with holder:
        assert HOLDS[recipe](holder)
    assert client.count(f"{name}/", prefix=True) == 0


def test_a_with_block_raises_lease_lost_if_its_lock_key_was_deleted_just_before_its_end(
    client, name, recipe, lease
):
    holder = getattr(client, recipe)(name, lease=lease, on_lost="raise")
    with pytest.raises(LeaseLost), holder:
        client.delete(holder.key)


@pytest.mark.long
def test_a_lock_or_election_holder_notices_its_deleted_key_even_after_a_server_restart(
    make, own_server, name, recipe
):
    client = make(own_server.endpoint)
    holder = getattr(client, recipe)(name, ttl=600).__enter__()
    own_server.stop()
    own_server.start()
    wait_until(lambda: client.get(holder.key, timeout=30), "the server")
    assert HOLDS[recipe](holder)
    client.delete(holder.key)
    wait_until(lambda: not HOLDS[recipe](holder), "the holder to notice")


def test_closing_client_inside_lock_or_election_block_raises_nothing(client, name, recipe):
    with getattr(client, recipe)(name, on_lost="raise"):
        client.close()
