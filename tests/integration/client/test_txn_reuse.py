"""Guards and transactions that are used in another namespace, or a second time."""

import asyncio

import pytest

from pykvd.client import AsyncClient, Client, get, nested, put, version
from pykvd.client.core.namespace import Namespace
from pykvd.client.txn import Draft
from pykvd.pb import rpc_pb2 as rpc

HOLDERS = {
    "lock": lambda db, name: db.lock(name),
    "semaphore": lambda db, name: db.semaphore(name, 2),
    "election": lambda db, name: db.election(name),
    "claim": lambda db, name: db.queue(name).put("job") and db.queue(name).claim(),
}


def verdicts(client, guard):
    """Whether it holds in each namespace: alone, nested, and beside a put with a `ttl`."""
    found = set()
    for db in client, client.namespace("shop/"), client.namespace("other/"):
        found.add(db.txn().when(guard).commit().succeeded)
        found.add(db.txn().then(nested(Draft().when(guard))).commit().responses[0].succeeded)
        found.add(db.txn().when(guard).then(put("result", "", ttl=600)).commit().succeeded)
    return found


@pytest.mark.parametrize("prefix", ["", "shop/"])
@pytest.mark.parametrize("what", HOLDERS)
def test_a_lock_ownership_compare_gives_the_same_result_in_clients_of_any_namespace(
    client, name, what, prefix
):
    holder = HOLDERS[what](client.namespace(prefix) if prefix else client, name)
    with holder:
        guard = holder.held()
        assert verdicts(client, guard) == {True}
    assert verdicts(client, guard) == verdicts(client, holder.held()) == {False}


def test_a_lock_ownership_compare_still_works_after_its_key_is_prefixed_by_hand(client, name):
    shop = client.namespace("shop/")
    with shop.lock(name) as lock:
        guard = lock.held()
        assert shop.get(guard.key)
        assert client.txn().then(nested(shop.txn().when(guard))).commit().responses[0].succeeded
        guard.key = b"shop/" + guard.key
        assert client.txn().when(guard).commit()


def test_a_leadership_compare_from_client_lead_succeeds_in_another_clients_transaction(
    client, server, name
):
    with Client(server.endpoint) as leader:
        shop = leader.namespace("shop/")
        assert shop.lead(name, lambda term: verdicts(client, term.held())) == {True}


def test_a_proxy_adds_its_namespace_prefix_to_a_lock_ownership_compare():
    with Client() as client:
        request = rpc.TxnRequest(compare=[client.lock("x").held()])
    Namespace(b"tenant/").enter_txn(request)
    assert request.compare[0].key == b"tenant/x/"


def test_nesting_a_txn_built_for_another_key_namespace_raises_value_error(client, name):
    shop = client.namespace(name)
    inner = nested(shop.txn().then(put(name, "")))
    job = nested(Draft().then(shop.queue(name + "jobs").put_operation("job")))
    for operation in inner, nested(Draft().otherwise(inner)), job:
        with pytest.raises(ValueError, match="nested transaction is of the namespace"):
            client.txn().then(operation)
    with pytest.raises(ValueError, match="nested transaction is of the namespace ''"):
        shop.txn().otherwise(nested(client.txn().then(get(name))))
    assert client.namespace(name).txn().then(inner, job, nested(Draft())).commit()
    assert shop.get(name)


@pytest.mark.parametrize("method", ["when", "then", "otherwise"])
def test_adding_to_a_committed_txn_raises_because_another_commit_would_repeat_its_writes(
    client, name, method
):
    txn = client.txn().then(get(name))
    assert txn.commit()
    txn.then(put(name, ""))  # it had no write to repeat
    assert txn.commit()
    assert txn.commit()
    with pytest.raises(RuntimeError, match="repeat its earlier writes"):
        getattr(txn, method)(version(name) > 0 if method == "when" else get(name))
    assert txn.commit()
    assert client.get(name).version == 3


async def test_concurrent_commits_of_one_txn_object_each_get_their_own_result(server, name):
    async def read(key):
        return await txn.then(get(key)).commit()

    async with AsyncClient(server.endpoint) as client:
        txn = client.txn()
        results = await asyncio.gather(read(name + "a"), read(name + "b"))
    assert [len(each.responses) for each in results] == [1, 2]
