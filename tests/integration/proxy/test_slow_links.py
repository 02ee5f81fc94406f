"""`pykvd grpc-proxy` does not take a slow link or a slow member for a dead one.

The clients here never retry, so each outcome is the proxy's own.
"""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing

import pytest

import pykvd
from pykvd.common import clocks
from pykvd.common.etcd import methods
from pykvd.common.status import Code, RpcError
from pykvd.net.transport import Server as Listener
from pykvd.net.transport import async_stream
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.grpc import GrpcProxy
from pykvd.proxy.race import MAX_ATTEMPTS, Race
from pykvd.proxy.upstream import Upstream
from tests.harness import PYKVD, Client, WatchStream, eventually, running, wait_until
from tests.harness.intermediaries import Intermediary, in_front_of
from tests.harness.methods import RANGE
from tests.harness.slow_link import slow_link

TTL = 10
TIMEOUT = 60
MEGABYTE = 1_000_000
LARGE = rpc.RangeRequest(key=b"large/", range_end=b"large0")
SMALL = rpc.RangeRequest(key=b"small")


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def member(stack):
    return stack.enter_context(running(PYKVD))


@pytest.fixture
def direct(stack, member):
    return stack.enter_context(pykvd.Client(member.endpoint, timeout=TIMEOUT))


class Site:
    """A proxy whose endpoints all lead to one member, and share a slow link's bandwidth."""

    def __init__(self, stack, member, count, *flags, **speed):
        self.links = [
            stack.enter_context(slow_link(member.endpoint, **speed)) for _ in range(count)
        ]
        self.responses = self.links[0].responses
        for link in self.links:
            link.responses = self.responses
        endpoints = [link.endpoint for link in self.links]
        self.proxy = stack.enter_context(in_front_of(endpoints, Intermediary.GRPC_PROXY, *flags))
        self.client = stack.enter_context(Client(self.proxy.endpoint))
        for _ in self.links:
            self.client.call(RANGE, SMALL)  # the proxy connects to each

    @property
    def connections(self):
        return sum(link.connections for link in self.links)


def fill(direct, megabytes):
    for number in range(megabytes):
        direct.put(f"large/{number}", bytes(MEGABYTE))


def renewals(leases, rounds=1):
    """Requests as etcd's client sends them: one for each lease, after each third of the TTL."""
    for number in range(rounds):
        if number:
            time.sleep(TTL / 3)
        yield from (rpc.LeaseKeepAliveRequest(ID=lease) for lease in leases)


@pytest.mark.in_ci("1-namespace")
@pytest.mark.parametrize("flags", [(), ("--namespace=site/",)], ids=["whole", "namespace"])
@pytest.mark.parametrize("endpoints", [1, 3])
def test_no_renewed_lease_ends_on_a_slow_link_and_the_connections_stay(
    stack, member, direct, endpoints, flags
):
    """One after the other, these renewals would take longer than the leases last."""
    site = Site(stack, member, endpoints, *flags)
    leases = [direct.lease(TTL).id for _ in range(20)]
    rounds = 5

    responses = site.client.keep_alive(renewals(leases, rounds))

    assert [(each.ID, each.TTL) for each in responses] == [(each, TTL) for each in leases] * rounds
    # The proxy may dial again if a busy machine stalls.
    assert site.connections <= endpoints + 2


def test_the_first_renewal_on_a_slow_link_uses_the_connection_of_earlier_calls(
    stack, member, direct
):
    site = Site(stack, member, 1)

    responses = site.client.keep_alive(renewals([direct.lease(600).id]))

    assert [each.TTL for each in responses] == [600]
    assert site.connections == 1


def test_a_renewal_outlasts_a_stall_during_which_no_new_connection_is_possible(
    stack, member, direct
):
    site = Site(stack, member, 1, round_trip=0.0)
    (link,) = site.links
    link.accepts = False
    lease = direct.lease(600).id

    with link.stalled():
        responses = site.client.keep_alive(renewals([lease]))
        wait_until(lambda: link.connections > 3, "several failed dials")

    assert [each.TTL for each in responses] == [600]


def test_a_large_read_is_sent_once_although_it_takes_over_half_of_its_timeout(
    stack, member, direct
):
    fill(direct, 5)
    site = Site(stack, member, 3)

    assert site.client.call(RANGE, LARGE, timeout=8).count == 5
    site.client.call(RANGE, SMALL)
    assert site.responses.bytes < 5.1 * MEGABYTE


def test_a_leases_many_keys_are_fetched_once_for_its_first_renewal_in_a_namespace(
    stack, member, direct
):
    lease = direct.lease(600).id
    for number in range(30):
        direct.put(f"site/{number}".ljust(MEGABYTE // 10, "-"), "", lease=lease)
    site = Site(stack, member, 3, "--namespace=site/")

    responses = site.client.keep_alive(renewals([lease]))

    assert [each.TTL for each in responses] == [600]
    # A busy machine may delay the first bytes, so that a second member is asked.
    assert site.responses.bytes < 6.2 * MEGABYTE


def test_a_read_goes_to_another_member_if_the_first_hangs_amid_its_response(stack, member, direct):
    fill(direct, 1)
    links = [stack.enter_context(slow_link(member.endpoint, 0.0, rate)) for rate in (1e6, 1e9)]
    endpoints = [link.endpoint for link in links]
    proxy = stack.enter_context(in_front_of(endpoints, Intermediary.GRPC_PROXY))
    client = stack.enter_context(Client(proxy.endpoint))

    with ThreadPoolExecutor() as threads:
        read = threads.submit(client.call, RANGE, LARGE, timeout=8)
        wait_until(lambda: links[0].responses.bytes > 50_000, "the start of the response")
        with links[0].stalled():
            assert read.result().count == 1


@pytest.mark.long
@pytest.mark.parametrize("endpoints", [1, 2])
def test_renewals_watches_and_probes_wait_behind_a_large_response(stack, member, direct, endpoints):
    fill(direct, 3)
    lease = direct.lease(600).id
    site = Site(stack, member, endpoints, bits_per_second=2e6)
    watches = stack.enter_context(WatchStream(site.client))

    with ThreadPoolExecutor() as threads:
        read = threads.submit(site.client.call, RANGE, LARGE)
        wait_until(lambda: site.responses.bytes > 0.5 * MEGABYTE, "the start of the response")
        responses = site.client.keep_alive(renewals([lease]))
        for _ in site.links:
            assert not watches.create(rpc.WatchCreateRequest(key=b"key")).canceled
        assert [each.TTL for each in responses] == [600]
        assert read.result().count == 3

    assert site.connections == endpoints
    assert "a member has failed" not in site.proxy.log_path.read_text()


@asynccontextmanager
async def stand_in(path, handle, *others, unary=None):
    """The connection to a stand-in for a member, which passes each stream to `handle`."""
    listener = Listener(unary=unary or {}, streams={path: async_stream(handle)})
    _, port = await listener.listen_tcp("127.0.0.1", 0)
    upstream = Upstream([f"127.0.0.1:{port}", *others])
    try:
        yield upstream
    finally:
        await upstream.close()
        await listener.close()


async def test_a_read_leaves_a_silent_member_that_sends_large_responses_to_other_calls(member):
    """A member without a leader does that: it still serves serializable reads."""

    async def handle(stream):
        if rpc.RangeRequest.FromString(await stream.recv()).serializable:
            while True:
                await stream.send(bytes(MEGABYTE))
                await asyncio.sleep(0.05)
        await asyncio.Event().wait()

    path = methods.RANGE.path
    async with stand_in(path, handle, member.endpoint) as upstream:
        silent = upstream.pick((), [member.endpoint])
        with closing(await upstream.stream_at(silent, path, ())) as other:
            other.send(rpc.RangeRequest(serializable=True).SerializeToString())

            async def drain():
                while await other.receive():
                    pass

            draining = asyncio.create_task(drain())
            try:
                for _ in range(2):  # one of them begins at the silent member
                    await upstream.unary(path, SMALL.SerializeToString(), clocks.monotonic() + 6)
            finally:
                draining.cancel()


async def test_large_messages_on_a_replaced_connection_do_not_excuse_the_new_ones_silence():
    """Behind a load balancer the two connections may lead to different members."""
    path = methods.WATCH.path
    suspicions = []

    async def handle(stream):
        if await stream.recv() == b"large":
            while True:
                await stream.send(bytes(MEGABYTE))
                await asyncio.sleep(0.02)
        await asyncio.Event().wait()

    async def drain(stream):
        while await stream.receive():
            pass

    async with stand_in(path, handle) as upstream:
        endpoint = upstream.pick(())
        with closing(await upstream.stream_at(endpoint, path, ())) as large:
            large.send(b"large")
            draining = asyncio.create_task(drain(large))
            upstream.avoid(endpoint)
            upstream.avoid = suspicions.append
            with closing(Race(upstream, path, ())) as race:
                response = asyncio.create_task(race.run(lambda stream: stream.send(b""), 1.0))
                try:
                    await eventually(lambda: suspicions, "the member to be avoided")
                finally:
                    response.cancel()
                    draining.cancel()


async def test_a_burst_of_renewals_on_many_streams_is_taken_up_in_bounded_parts(monkeypatch):
    monkeypatch.setattr("pykvd.proxy.leases.ALL_RENEWALS_AT_ONCE", 3)
    path = methods.LEASE_KEEP_ALIVE.path
    attempts = []
    is_hung = True

    async def handle(stream):
        attempts.append(leases := [])
        async for message in stream:
            leases.append(lease := rpc.LeaseKeepAliveRequest.FromString(message).ID)
            if not is_hung:
                await stream.send(rpc.LeaseKeepAliveResponse(ID=lease, TTL=7).SerializeToString())

    async def has_retried():
        return len(attempts) > 1

    async with stand_in(path, handle) as upstream, GrpcProxy(upstream) as proxy:
        client = Upstream([f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"])
        try:
            streams = [await client.stream(path) for _ in range(5)]
            for lease, stream in enumerate(streams * 2, 1):
                stream.send(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())
            await eventually(has_retried, "a second attempt")
            assert len(attempts[0]) == 3
            is_hung = False
            for lease, stream in enumerate(streams * 2, 1):
                response = await stream.receive(clocks.monotonic() + TIMEOUT)
                assert lease == rpc.LeaseKeepAliveResponse.FromString(response).ID
        finally:
            await client.close()


@pytest.mark.parametrize(
    ("path", "question", "answer"),
    [
        (
            methods.WATCH.path,
            rpc.WatchRequest(create_request={"key": b"key"}),
            rpc.WatchResponse(header={"revision": 7}, created=True),
        ),
        (
            methods.LEASE_KEEP_ALIVE.path,
            rpc.LeaseKeepAliveRequest(ID=1),
            rpc.LeaseKeepAliveResponse(ID=1, TTL=7),
        ),
    ],
    ids=["watch", "renewal"],
)
async def test_a_late_response_counts_after_a_second_attempt_was_refused(path, question, answer):
    streams = []
    retried = asyncio.Event()

    async def handle(stream):
        streams.append(stream)
        if len(streams) > 1:
            retried.set()
            raise RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
        await retried.wait()
        await asyncio.sleep(0.1)
        await stream.send(answer.SerializeToString())
        await asyncio.Event().wait()

    async with stand_in(path, handle) as upstream, GrpcProxy(upstream) as proxy:
        client = Upstream([f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"])
        try:
            with closing(await client.stream(path)) as stream:
                stream.send(question.SerializeToString())
                response = await stream.receive(clocks.monotonic() + 15)
        finally:
            await client.close()
    assert type(answer).FromString(response) == answer


async def test_a_burst_of_first_renewals_in_a_namespace_makes_a_bounded_number_of_lookups(
    monkeypatch,
):
    monkeypatch.setattr("pykvd.proxy.leases.CHECKS_AT_ONCE", 2)
    leases = []

    async def stay_silent(stream):
        leases.append(rpc.LeaseTimeToLiveRequest.FromString(await stream.recv()).ID)
        await asyncio.Event().wait()

    async def has_repeated_a_lookup():
        return len(leases) > len(set(leases))

    async with (
        stand_in(methods.LEASE_TIME_TO_LIVE.path, stay_silent) as upstream,
        GrpcProxy(upstream, namespace=b"site/") as proxy,
    ):
        client = Upstream([f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"])
        try:
            for lease in range(1, 6):
                stream = await client.stream(methods.LEASE_KEEP_ALIVE.path)
                stream.send(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())
            await eventually(has_repeated_a_lookup, "a second attempt")
        finally:
            await client.close()
    assert set(leases) == {1, 2}


async def test_a_long_silence_keeps_the_first_attempt_and_a_bounded_number_of_others():
    path = methods.WATCH.path
    streams = []
    waiting = set()

    async def handle(stream):
        streams.append(stream)
        waiting.add(stream)
        try:
            await asyncio.Event().wait()
        finally:
            waiting.remove(stream)

    async def has_dropped_some():
        return len(streams) > 2 * MAX_ATTEMPTS and len(waiting) <= MAX_ATTEMPTS

    async def has_only_the_winner():
        return waiting == {streams[0]}

    async with stand_in(path, handle) as upstream:
        with closing(Race(upstream, path, ())) as race:
            response = asyncio.create_task(race.run(lambda stream: stream.send(b""), 0.05))
            await eventually(has_dropped_some, "surplus attempts to end")
            await streams[0].send(b"late")
            assert await response == b"late"
            await eventually(has_only_the_winner, "the other attempts to end")


async def renewal_stream(client, lease=1):
    stream = await client.stream(methods.LEASE_KEEP_ALIVE.path)
    stream.send(rpc.LeaseKeepAliveRequest(ID=lease).SerializeToString())
    return stream


async def assert_fails_as_unavailable(stream):
    with pytest.raises(RpcError, match="no member of the cluster can be reached") as failure:
        await stream.receive(clocks.monotonic() + 15)
    assert failure.value.code == Code.UNAVAILABLE


@asynccontextmanager
async def client_of_a_proxy(upstream, **options):
    async with GrpcProxy(upstream, **options) as proxy:
        client = Upstream([f"127.0.0.1:{await proxy.listen('127.0.0.1', 0)}"])
        try:
            yield client
        finally:
            await client.close()


@pytest.mark.parametrize(
    ("path", "namespace"),
    [(methods.LEASE_KEEP_ALIVE.path, b""), (methods.LEASE_TIME_TO_LIVE.path, b"site/")],
    ids=["renewal", "lookup"],
)
async def test_a_renewal_fails_while_all_members_are_silent_and_its_attempts_end_later(
    path, namespace
):
    """Only an error sends etcd's client to another proxy."""
    waiting = set()

    async def stay_silent(stream):
        waiting.add(stream)
        try:
            await asyncio.Event().wait()
        finally:
            waiting.remove(stream)

    async def have_all_ended():
        return not waiting

    async with (
        stand_in(path, stay_silent) as upstream,
        client_of_a_proxy(upstream, namespace=namespace) as client,
    ):
        await assert_fails_as_unavailable(await renewal_stream(client))
        await eventually(have_all_ended, "the attempts to end")


@pytest.mark.parametrize("namespace", [b"", b"site/"], ids=["whole", "namespace"])
async def test_a_client_that_returns_after_that_failure_gets_the_late_response(namespace):
    """The member is only slow, so neither a new attempt nor a new lookup would come in time."""
    streams = []
    lookups = [rpc.LeaseTimeToLiveResponse(ID=1, TTL=7).SerializeToString()]
    response = rpc.LeaseKeepAliveResponse(ID=1, TTL=7).SerializeToString()

    async def stay_silent(stream):
        streams.append(stream)
        await asyncio.Event().wait()

    unary = {methods.LEASE_TIME_TO_LIVE.path: lambda *_: lookups.pop() if lookups else None}
    async with (
        stand_in(methods.LEASE_KEEP_ALIVE.path, stay_silent, unary=unary) as upstream,
        client_of_a_proxy(upstream, namespace=namespace) as client,
    ):
        await assert_fails_as_unavailable(await renewal_stream(client))
        stream = await renewal_stream(client)
        with pytest.raises(TimeoutError):
            await stream.receive(clocks.monotonic() + 0.5)
        await streams[0].send(response)
        assert await stream.receive(clocks.monotonic() + 15) == response


async def test_a_lookup_goes_on_as_long_as_its_client_returns():
    """Otherwise no lease could be renewed in a namespace once a round trip takes over 5 s."""
    lookups = []
    response = rpc.LeaseKeepAliveResponse(ID=1, TTL=7).SerializeToString()

    async def renew(stream):
        async for _ in stream:
            await stream.send(response)

    unary = {methods.LEASE_TIME_TO_LIVE.path: lambda call, _: lookups.append(call)}
    async with (
        stand_in(methods.LEASE_KEEP_ALIVE.path, renew, unary=unary) as upstream,
        client_of_a_proxy(upstream, namespace=b"site/") as client,
    ):
        for _ in range(2):
            await assert_fails_as_unavailable(await renewal_stream(client))
        stream = await renewal_stream(client)
        with pytest.raises(TimeoutError):
            await stream.receive(clocks.monotonic() + 0.5)
        lookups[0].reply(rpc.LeaseTimeToLiveResponse(ID=1, TTL=7).SerializeToString())
        assert await stream.receive(clocks.monotonic() + 15) == response


async def test_a_renewal_fails_at_a_member_that_has_refused_it_and_sends_large_responses():
    """A member without a leader does that: it still serves serializable reads."""
    streams = []

    async def handle(stream):
        if not await stream.recv():
            while True:
                await stream.send(bytes(MEGABYTE))
                await asyncio.sleep(0.05)
        streams.append(stream)
        if len(streams) == 2:
            raise RpcError(Code.UNAVAILABLE, "etcdserver: no leader")
        await asyncio.Event().wait()

    async def drain(stream):
        while await stream.receive():
            pass

    path = methods.LEASE_KEEP_ALIVE.path
    async with stand_in(path, handle) as upstream, client_of_a_proxy(upstream) as client:
        with closing(await upstream.stream(path)) as other:
            other.send(b"")
            draining = asyncio.create_task(drain(other))
            try:
                await assert_fails_as_unavailable(await renewal_stream(client))
            finally:
                draining.cancel()


@pytest.mark.long
def test_a_renewal_waits_as_long_as_the_keys_of_its_lease_are_arriving(stack, member, direct):
    lease = direct.lease(600).id
    for number in range(20):
        direct.put(f"site/{number}".ljust(MEGABYTE // 10, "-"), "", lease=lease)
    site = Site(stack, member, 1, "--namespace=site/", round_trip=0.0, bits_per_second=2e6)

    assert [each.TTL for each in site.client.keep_alive(renewals([lease]))] == [600]
