"""Renewed leases survive behind proxies and load balancers, also beside a broken member."""

import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, running, wait_until
from tests.harness.freezing import frozen
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.integration.client.blocked import Making
from tests.integration.cluster.cluster import clustered

TTL = 10
TIMEOUT = 60
KINDS = ("sync", "async")


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def makers(stack):
    """Functions that make a blocking and an asynchronous client."""
    return [stack.enter_context(closing(Making(kind))) for kind in KINDS]


@contextmanager
def pykvctl(endpoint, *words):
    """The running command, once it has printed its first line."""
    command = [sys.executable, "-m", "pykvctl", f"--endpoints={endpoint}", *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout.readline()
            yield process
        finally:
            process.kill()


def keep_lease(client, key, ttl=TTL):
    lease = client.lease(ttl)
    lease.keep_alive()
    client.put(key, "", lease=lease.id)
    return lease


def keep_with_pykvctl(stack, judge, endpoint, key, ttl=TTL):
    """Start `lease keep-alive` for the lease of a new key."""
    with pykvd.Client(judge.endpoints, timeout=TIMEOUT) as starter:  # renews until the command does
        lease = keep_lease(starter, key, ttl)
        return stack.enter_context(pykvctl(endpoint, "lease", "keep-alive", f"{lease.id:x}"))


def outlive(judge, ttl):
    """Wait until every lease that is not renewed from now on has ended."""
    judge.put("not renewed", "", ttl=ttl + 1)
    wait_until(lambda: judge.get("not renewed") is None, "a lease to expire", TIMEOUT, pause=0.2)


def gateway_to(stack, first, others):
    """The address of a gateway that gives its next connection to the member `first`."""
    members = [first, first, *others]  # the check that the gateway listens takes one turn
    return stack.enter_context(in_front_of(members, Intermediary.GATEWAY)).endpoint


def kept_keys(judge):
    return [pair.key for pair in judge.range("kept/", prefix=True)]


@pytest.mark.parametrize("role", ["follower", pytest.param("leader", marks=pytest.mark.long)])
def test_no_renewed_lease_ends_when_one_member_hangs(stack, makers, role):
    """Three connections in a row reach all members, so one of each kind meets the hung one."""
    cluster = stack.enter_context(clustered(flags=()))
    cluster.start()
    members = [member.endpoint for member in cluster]

    def front(intermediary, *flags, behind=members):
        return stack.enter_context(in_front_of(behind, intermediary, *flags)).endpoint

    hung = cluster.leader() if role == "leader" else cluster.followers()[0]
    healthy = [member.endpoint for member in cluster if member is not hung]
    judge = stack.enter_context(pykvd.Client(healthy, timeout=TIMEOUT))
    routes = [
        front(Intermediary.GATEWAY),
        front(Intermediary.GRPC_PROXY),
        front(Intermediary.GRPC_PROXY, "--namespace=kept/"),
        front(Intermediary.GRPC_PROXY, behind=[gateway_to(stack, hung.endpoint, healthy)]),
        front(Intermediary.NGINX),
        front(Intermediary.HAPROXY),
    ]
    leases = [
        keep_lease(make(route, timeout=TIMEOUT), f"kept/{route}/{kind}/{member}")
        for route in routes
        for kind, make in zip(KINDS, makers, strict=True)
        for member in members
    ]
    gateways = [gateway_to(stack, hung.endpoint, healthy) for _ in range(2)]
    commands = [
        keep_with_pykvctl(stack, judge, gateways[0], "kept/command"),
        stack.enter_context(pykvctl(gateways[1], "lock", f"--ttl={TTL}", "kept/lock")),
    ]
    keys = kept_keys(judge)
    assert len(keys) == len(leases) + len(commands)

    hung.pause()
    outlive(judge, TTL)

    assert kept_keys(judge) == keys
    assert all(lease.alive for lease in leases)
    assert [command.poll() for command in commands] == [None] * len(commands)


def test_lease_renewals_behind_a_gateway_fail_over_from_a_leaderless_member(stack, makers):
    """To a client, the rest of another cluster looks like a member that is cut off."""
    cluster = stack.enter_context(clustered(("left", "gone")))
    cluster.start()
    healthy = stack.enter_context(running(PYKVD))
    judge = stack.enter_context(pykvd.Client(healthy.endpoint, timeout=TIMEOUT))
    clients = []
    leases = []
    for make in makers:
        gateway = gateway_to(stack, cluster["left"].endpoint, [healthy.endpoint])
        clients.append(make(gateway, timeout=TIMEOUT))
        leases.append(keep_lease(clients[-1], "kept/key"))
        judge.lease(100 * TTL, id=leases[-1].id)
    assert not kept_keys(judge)

    cluster["gone"].kill()

    def have_moved():
        assert all(lease.alive for lease in leases)
        members = {client.maintenance.status().member_id for client in clients}
        return members == {judge.maintenance.status().member_id}

    wait_until(have_moved, "the clients to reach the healthy member", TIMEOUT, pause=0.2)


@pytest.mark.parametrize("flags", [(), ("--namespace=kept/",)], ids=["whole", "namespace"])
def test_the_grpc_proxy_retries_a_lease_renewal_on_another_member_when_the_first_hangs(
    stack, flags
):
    """etcd's client waits on its one stream, however long the response takes."""
    members = [stack.enter_context(running(PYKVD)) for _ in range(2)]
    endpoints = [member.endpoint for member in members]
    proxy = stack.enter_context(in_front_of(endpoints, Intermediary.GRPC_PROXY, *flags))
    client = stack.enter_context(Client(proxy.endpoint))
    request = rpc.LeaseKeepAliveRequest(ID=1)
    for _ in members:
        list(client.keep_alive([request]))  # the proxy connects to each
    for endpoint in endpoints:
        with pykvd.Client(endpoint) as direct:
            direct.lease(TTL, id=request.ID)

    with frozen(members[0].process.pid):
        for _ in members:
            assert [response.TTL for response in client.keep_alive([request])] == [TTL]


@pytest.mark.etcd
def test_leases_are_renewed_behind_etcds_proxy(stack, makers):
    """That proxy renews twice a second, and only while the client's side of the stream is open."""
    member = stack.enter_context(running(PYKVD)).endpoint
    proxy = stack.enter_context(in_front_of([member], Intermediary.ETCD_PROXY)).endpoint
    judge = stack.enter_context(pykvd.Client(member, timeout=TIMEOUT))
    command = keep_with_pykvctl(stack, judge, proxy, "kept/command", ttl=3)
    leases = []
    for kind, make in zip(KINDS, makers, strict=True):
        client = make(proxy, timeout=TIMEOUT)
        leases += [keep_lease(client, f"kept/{kind}/{ttl}", ttl) for ttl in (2, 3, 5)]
        refreshed = client.lease(600)
        assert [refreshed.refresh() for _ in range(2)] == [600, 600]
        client.put("touched", "")
        # Without pykvd's own calls, the third one renews the lease of the first.
        assert all(client.touch("touched", 600) for _ in range(3))
    with pykvctl(proxy, "lease", "keep-alive", "--once", f"{refreshed.id:x}") as once:
        assert once.wait(TIMEOUT) == 0

    outlive(judge, 5)

    assert len(kept_keys(judge)) == len(leases) + 1
    assert all(lease.alive for lease in leases)
    assert command.poll() is None
