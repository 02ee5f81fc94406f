"""The clients and pykvctl beside a member that is frozen, or has no leader."""

import subprocess
import sys
import time
from contextlib import contextmanager, suppress

import pytest

from pykvd.client import DeadlineExceeded, Unavailable
from pykvd.client.wire.limits import Times
from pykvd.common.etcd.methods import STATUS
from pykvd.common.status import RpcError
from pykvd.proxy.upstream import Upstream
from tests.harness import eventually, wait_until
from tests.integration.cluster.cluster import clustered

# The simulation has these cases for the asynchronous client.
sync_in_ci = pytest.mark.parametrize(
    "make", ["sync", pytest.param("async", marks=pytest.mark.long)], indirect=True
)


@contextmanager
def started(kind, *names):
    with clustered(names) as cluster:
        for member in cluster:
            member.kind = kind
            member.flags = (*kind.flags, *member.flags)
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def leaderless(kind):
    """To a client, the rest of another cluster looks like a member that is cut off."""
    with started(kind, "left", "gone") as cluster:
        cluster["gone"].kill()
        wait_until(lambda: getattr(cluster["left"].status(), "leader", 1) == 0, "no leader")
        yield cluster["left"]


@pytest.fixture(scope="module")
def three(kind):
    with started(kind, "n1", "n2", "n3") as cluster:
        yield cluster


@pytest.fixture
def members(three):
    """The followers first."""
    three.heal()
    return [*three.followers(), three.leader()]


def endpoints(*members):
    return ",".join(each.endpoint for each in members)


@contextmanager
def pykvctl(members, *words):
    """The lines that it prints."""
    command = ["timeout", "60", sys.executable, "-m", "pykvctl", "--endpoints", endpoints(*members)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([*command, *words], **pipes) as process:
        try:
            yield process.stdout
        finally:
            process.terminate()


def test_client_writes_skip_an_endpoint_whose_member_has_no_leader(make, leaderless, server, name):
    client = make(endpoints(leaderless, server))
    for _ in range(20):
        client.put(name, "")
    assert client.get(name).version == 20


def test_pykvctl_put_and_watch_skip_a_member_without_a_leader(leaderless, server, name):
    with pykvctl([leaderless, server], "put", name, "v") as lines:
        assert list(lines) == ["OK\n"]
    with pykvctl([leaderless, server], "watch", "--rev=1", name) as lines:
        assert next(lines) == "PUT\n"


def test_without_a_leader_serializable_reads_work_while_puts_and_pykvctl_watch_fail(
    leaderless, make
):
    both = f"{leaderless.endpoint},{leaderless.url}"
    client = make(both)
    with pytest.raises(Unavailable) as raised:
        client.put("k", "", timeout=0.3)
    assert raised.value.timed_out or raised.value.maybe_applied
    assert client.get("k", serializable=True) is None
    with pykvctl([leaderless], "--endpoints", leaderless.url, "watch", "k") as lines:
        assert "no leader" in lines.read()


@pytest.mark.in_ci("pykvd-*")
@sync_in_ci
def test_calls_and_watches_fail_over_from_a_frozen_member_and_calls_return_once_it_resumes(
    make, members, name
):
    client = make(endpoints(*members), times=Times(dial=600, keepalive_interval=600))
    with client.watch(name) as watch:
        client.get(name), client.get(name)
        members[0].pause()
        with pytest.raises(DeadlineExceeded):
            client.put(name + "lost", "", timeout=0.3)
        wait_until(lambda: client.put(name, "") and polled(watch), "the watch to move")
    members[0].resume()
    back = members[0].id
    wait_until(lambda: client.maintenance.status().member_id == back, "a call to go there")


async def test_the_grpc_proxy_avoids_a_frozen_member_until_it_resumes(members):
    async def answering():
        with suppress(RpcError):
            reply = await upstream.unary(STATUS.path, b"", time.monotonic() + 4)
            return STATUS.response.FromString(reply).header.member_id

    async def is_back():
        return await answering() == frozen

    upstream, frozen = Upstream([each.endpoint for each in members]), members[0].id
    try:
        assert all([await answering() for _ in members])
        members[0].pause()
        assert all([await answering() for _ in range(12)])
        members[0].resume()
        await eventually(is_back, "a call to go there")
    finally:
        await upstream.close()


def polled(watch):
    with suppress(TimeoutError):
        return watch.get(timeout=0.05)


@pytest.mark.in_ci("pykvd-*")
@sync_in_ci
def test_a_watch_that_is_only_polled_fails_over_from_a_frozen_member(make, members, name):
    client = make(endpoints(*members), times=Times(keepalive_interval=0.3, keepalive_timeout=0.3))
    with client.watch(name) as watch:
        members[0].pause()
        make(members[1].endpoint).put(name, "")
        wait_until(lambda: polled(watch), "the watch to move")


@pytest.mark.in_ci("pykvd")
def test_pykvctl_keeps_a_lease_when_its_member_freezes(members):
    with pykvctl(members, "lease", "grant", "5") as lines:
        lease = next(lines).split()[1]
    with pykvctl(members, "lease", "keep-alive", lease) as lines:
        renewed = next(lines)
        assert "keepalived" in renewed
        members[0].pause()
        assert next(lines) == renewed
