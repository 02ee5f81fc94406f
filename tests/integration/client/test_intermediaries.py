"""Two clients with several watches each, behind one proxy or load balancer for three members."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from pykvd.client import Client, Unavailable
from tests.harness import PYKVD, wait_until
from tests.harness.intermediaries import Intermediary, in_front_of, running_behind
from tests.integration.client.blocked import Making
from tests.integration.cluster.cluster import NAMES, clustered

#: As docs/proxies.md asks for nginx.
FLAGS = ("--watch-progress-notify-interval=5s",)
KEYS = ("a", "b", "c")
TIMEOUT = 90
TTL = 10
#: etcd's grpc-proxy has one stream for all renewals and one for all watches, and by default never
#: leaves a hung member. No client can change that; the last test shows that it is noticed.
PASS_OVER_HUNG_MEMBERS = [each for each in Intermediary if each is not Intermediary.ETCD_PROXY]


@pytest.fixture(scope="module")
def cluster():
    with clustered(NAMES, FLAGS) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(params=Intermediary)
def clients(request, cluster):
    """A blocking and an asynchronous client behind one intermediary."""
    cluster.heal()
    with ExitStack() as stack:
        front = stack.enter_context(in_front_of([m.endpoint for m in cluster], request.param))
        makers = [stack.enter_context(closing(Making(kind))) for kind in ("sync", "async")]
        stack.callback(cluster.heal)  # before the clients close
        yield [make(front.endpoint) for make in makers]


def take(watch, count):
    return [watch.get(timeout=TIMEOUT).value for _ in range(count)]


def can_write(client, key):
    """The first call may still go to the hung member, and time out."""
    with suppress(Unavailable):
        return bool(client.put(key, ""))
    return False


def test_watches_behind_a_proxy_each_get_their_own_events_exactly_once(clients, name):
    """The clients ask for the same keys in different orders, and a proxy may merge watches."""
    first, second = clients
    watches = [(key, first.watch(name + key)) for key in KEYS]
    watches += [(key, second.watch(name + key)) for key in ("own", *reversed(KEYS))]
    for number in range(5):
        for key in ("own", *KEYS):
            clients[number % 2].put(name + key, f"{key}{number}")
    for key, watch in watches:
        assert take(watch, 5) == [f"{key}{number}".encode() for number in range(5)]
        with pytest.raises(TimeoutError):
            watch.get(timeout=0)


@pytest.mark.in_ci("nginx")
def test_watches_and_writes_survive_a_proxys_limit_of_1000_requests_per_connection(clients, name):
    """After that many calls nginx tells a client to leave the connection."""
    first, _ = clients
    with first.watch(name) as watch, ThreadPoolExecutor(8) as pool:
        revisions = list(pool.map(lambda _: first.put(name, "").revision, range(1100)))
        assert [watch.get(timeout=TIMEOUT).revision for _ in revisions] == sorted(revisions)
    assert first.get(name).version == len(revisions)


# Each member hangs in turn, so that some case hits the one that has a client's stream.
@pytest.mark.in_ci("nginx-n1")
@pytest.mark.parametrize("hung", NAMES)
@pytest.mark.parametrize("clients", PASS_OVER_HUNG_MEMBERS, indirect=True)
def test_watches_leases_and_locks_through_a_proxy_survive_a_hung_member(
    cluster, clients, name, hung
):
    first, second = clients
    watches = [(key, client.watch(name + key)) for client in clients for key in KEYS]
    leases = [client.lease(TTL) for client in clients]
    for lease in leases:
        lease.keep_alive()
    lock = first.lock(name + "lock", ttl=TTL)
    lock.acquire()
    healthy = [member.endpoint for member in cluster if member.name != hung]
    with Client(healthy, timeout=TIMEOUT) as direct, ThreadPoolExecutor(len(watches) + 1) as pool:
        waiter = pool.submit(second.lock(name + "lock", ttl=TTL).acquire, timeout=TIMEOUT)
        wait_until(lambda: direct.range(name + "lock/", prefix=True).count == 2, "the waiter")
        seen = [pool.submit(take, watch, 3) for _, watch in watches]

        cluster[hung].pause()
        forgotten = direct.lease(TTL + 2)
        for number in range(3):
            for key in KEYS:
                direct.put(name + key, f"{key}{number}")
        for (key, _), values in zip(watches, seen, strict=True):
            assert values.result() == [f"{key}{number}".encode() for number in range(3)]

        wait_until(lambda: forgotten.info().ttl < 0, "a lease without renewals to end", pause=0.2)
        assert all(lease.alive for lease in leases)
        assert {lease.id for lease in leases} <= set(direct.leases())
        assert lock.locked
        assert not waiter.done()
        lock.release()
        assert waiter.result()
        for client in clients:
            wait_until(partial(can_write, client, name), "a write")


@pytest.mark.long
@pytest.mark.parametrize("hung", NAMES)
@pytest.mark.parametrize("clients", [Intermediary.ETCD_PROXY], indirect=True)
def test_a_lease_lost_to_a_hung_member_behind_etcds_proxy_is_reported(cluster, clients, name, hung):
    lease = clients[0].lease(TTL)
    lease.keep_alive()
    mirror = clients[1].mirror(name)
    healthy = [member.endpoint for member in cluster if member.name != hung]
    with Client(healthy, timeout=TIMEOUT) as direct:
        cluster[hung].pause()
        forgotten = direct.lease(TTL + 2)
        direct.put(name + "key", "")
        wait_until(lambda: mirror.stale or mirror.snapshot(), "the mirror to follow or to say so")
        wait_until(lambda: forgotten.info().ttl < 0, "a lease without renewals to end", pause=0.2)
        assert lease.id in direct.leases() or not lease.alive


def test_lease_renewal_that_etcds_grpc_proxy_drops_under_auth_raises_or_logs_a_warning(caplog):
    """The proxy renews without the client's token. At last it responds with the time left."""
    with (
        running_behind(Intermediary.ETCD_PROXY, PYKVD) as server,
        Client(server.endpoint, user="root", password="secret", timeout=TIMEOUT) as client,
    ):
        client.auth.add_user("root", "secret")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        kept = client.lease(30)
        kept.keep_alive()
        with pytest.raises(Unavailable, match="while auth is on"):
            client.lease(600).refresh()
        wait_until(lambda: "was not renewed" in caplog.text or not kept.alive, "a warning")
        assert f"lease {kept.id:x} was not renewed" in caplog.text
