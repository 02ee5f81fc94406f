"""The fair queue: nothing is lost, a connection's order is kept, and service is shared by cost."""

from collections import Counter, deque

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pykvd.common.fairqueue import Client, FairQueue, client_of

MOST = 1000
CLIENTS = [Client(tenant, f"{tenant}:{port}") for tenant in "abc" for port in (1, 2, 3)]
pushes = st.tuples(st.sampled_from(CLIENTS), st.integers(1, MOST))
#: A push, or None for a pop.
histories = st.lists(st.none() | pushes, max_size=60)


def serve(queue):
    client, cost = queue.pop()
    queue.charge(client, cost)
    return client, cost


def after(history):
    """The queue after a history, and the costs that wait in it by client."""
    queue, waiting = FairQueue(), {client: deque() for client in CLIENTS}
    for step in history:
        if step:
            queue.push(*step)
            waiting[step[0]].append(step[1])
        elif queue:
            client, cost = serve(queue)
            assert waiting[client].popleft() == cost
        assert len(queue) == sum(map(len, waiting.values()))
    return queue, waiting


@settings(max_examples=40)
@given(histories, st.integers(0, MOST))
def test_each_request_is_dequeued_once_and_in_fifo_order_per_connection(history, removed_above):
    queue, waiting = after(history)
    removed = queue.remove(lambda cost: cost > removed_above)
    assert Counter(removed) == Counter(
        (client, cost) for client in CLIENTS for cost in waiting[client] if cost > removed_above
    )
    served = [serve(queue) for _ in range(len(queue))]
    for client, costs in waiting.items():
        kept = [cost for cost in costs if cost <= removed_above]
        assert [cost for each, cost in served if each == client] == kept
    with pytest.raises(IndexError):
        queue.pop()


@settings(max_examples=40)
@given(histories, st.dictionaries(st.sampled_from(CLIENTS), st.integers(100, MOST), min_size=2))
def test_tenants_get_equal_shares_of_service_and_so_do_connections_within_a_tenant(history, greedy):
    queue, _ = after(history)
    queue.remove(lambda _: True)
    for client, cost in greedy.items():
        queue.push(client, cost)
    tenants, connections = Counter(), Counter()
    for _ in range(200):
        client, cost = queue.pop()
        queue.push(client, cost)
        queue.charge(client, cost)
        tenants[client.tenant] += cost
        connections[client] += cost
    for one in greedy:
        for other in greedy:
            assert tenants[one.tenant] - tenants[other.tenant] <= 2 * MOST
            if one.tenant == other.tenant:
                assert connections[one] - connections[other] <= 2 * MOST


@pytest.mark.parametrize("quiet", [Client("a", "a:9"), Client("z", "z:1")])
def test_a_quiet_client_is_served_ahead_of_another_clients_backlog(quiet):
    queue = FairQueue()
    for _ in range(500):
        queue.push(CLIENTS[0], MOST)
    for _ in range(100):
        serve(queue)
        queue.push(quiet, 1)
        assert quiet in [serve(queue)[0] for _ in range(2)]


def test_a_stream_of_new_connections_does_not_starve_the_same_tenants_older_connection():
    queue, old = FairQueue(), Client("a", "a:0")
    for _ in range(1000):
        queue.push(old, 10)
    served = Counter()
    for port in range(1, 1000):
        queue.push(Client("a", f"a:{port}"), 10)
        served[serve(queue)[0]] += 1
    assert served[old] >= 10


@pytest.mark.parametrize(
    ("peer", "user", "tenant"),
    [
        ("10.0.0.1:4242", "", "10.0.0.1"),
        ("[::1]:4242", "", "[::1]"),
        ("in-process:1", "", "in-process"),
        ("10.0.0.1:4242", "10.0.0.1", "user 10.0.0.1"),
    ],
)
def test_requests_are_grouped_by_user_name_or_by_address_if_anonymous(peer, user, tenant):
    assert client_of(peer, user) == Client(tenant, peer)
