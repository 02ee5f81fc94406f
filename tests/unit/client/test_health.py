"""Which calls ask for a leader, what follows a refusal, and renewals that are not permitted."""

import asyncio
import threading

import pytest

from pykvd.client import errors
from pykvd.client.aio import runner as aio
from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import PROBE_TIMEOUT, REST_MAX, Pool
from pykvd.client.core.steps import REQUIRE_LEADER, Detach, Open, Pause, Send
from pykvd.client.services.leases import Keeper
from pykvd.client.sync import runner as sync
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.network import Network
from tests.unit.client.plans import Clock, play

NO_LEADER = CallError(Code.UNAVAILABLE, errors.NoLeader.text)
LOCAL = rpc.RangeRequest(serializable=True)


@pytest.mark.parametrize(
    ("endpoints", "method", "request_", "asks"),
    [
        ("ab", methods.PUT, rpc.PutRequest(), True),
        ("ab", methods.RANGE, rpc.RangeRequest(), True),
        ("ab", methods.TXN, rpc.TxnRequest(failure=[{"request_put": {}}]), True),
        ("a", methods.PUT, rpc.PutRequest(), False),
        ("ab", methods.RANGE, LOCAL, False),
        ("ab", methods.TXN, rpc.TxnRequest(success=[{"request_range": LOCAL}]), False),
        ("ab", methods.STATUS, rpc.StatusRequest(), False),
        ("ab", methods.MEMBER_LIST, rpc.MemberListRequest(), False),
        ("ab", methods.MEMBER_PROMOTE, rpc.MemberPromoteRequest(), False),
    ],
)
def test_require_leader_metadata_is_sent_only_with_the_calls_that_need_it(
    endpoints, method, request_, asks
):
    clock, network = Clock(), Network(b"")
    play(Engine(Pool(endpoints), clock=clock).call(method, request_), network, clock)
    assert network.sent[0].metadata == (REQUIRE_LEADER if asks else ())


def test_a_write_is_retried_after_no_leader_only_if_it_was_sent_with_require_leader():
    clock, network, doubts = Clock(), Network(NO_LEADER), []
    engine = Engine(Pool("abc"), clock=clock)
    plan = engine.call(methods.PUT, rpc.PutRequest(), in_doubt=lambda: doubts.append(clock.now))
    with pytest.raises(errors.NoLeader):
        play(plan, network, clock)
    assert [step.metadata for step in network.sent] == [REQUIRE_LEADER] * 3 + [()]
    assert doubts == [Clock().now]


def test_a_failed_endpoint_gets_one_health_probe_and_another_only_if_the_first_never_ends():
    pool = Pool("ab")
    pool.failed("a", 0.0)
    assert [pool.to_probe(now) for now in (0.0, 1.0, 1.0 + PROBE_TIMEOUT)] == [[], ["a"], []]
    assert pool.to_probe(1.0 + REST_MAX) == ["a"]


def expendable(step):
    def work():
        yield step

    yield Detach(work(), expendable=True)


def test_closing_the_client_does_not_wait_for_a_running_endpoint_health_probe(monkeypatch):
    for module in (sync, aio):
        monkeypatch.setattr(module, "CLOSE_TIMEOUT", 3600)
    begun, closed = threading.Event(), threading.Event()

    class Dialling:
        def unary(self, *_):
            begun.set()
            closed.wait()

        def close(self):
            pass

    runner = sync.Runner(lambda _: Dialling())
    runner.run(expendable(Send("a", "", b"", 0.0, ())))
    begun.wait()
    runner.close(lambda: None)
    closed.set()

    async def story():
        runner = aio.Runner(None)
        await runner.run(expendable(Pause(3600)))
        await runner.close(lambda: None)
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(story())


class Renewals(list):
    """A stream, as the ids that it has not answered."""

    def send(self, message):
        self.append(rpc.LeaseKeepAliveRequest.FromString(message).ID)

    def close(self):
        pass


@pytest.mark.parametrize(("granted_after", "expected"), [(5, []), (99, [7, 500])])
def test_among_many_leases_only_those_whose_keep_alive_stays_denied_are_reported_lost(
    granted_after, expected
):
    clock, lost, streams = Clock(), [], []
    keeper, began = Keeper(Engine(Pool("ab"), clock=clock)), clock.now

    def member(step):
        if isinstance(step, Open):
            clock.now += 0.01
            streams.append(Renewals())
            return streams[-1]
        if clock.now < began + granted_after and {7, 500} & set(step.stream):
            return CallError(Code.PERMISSION_DENIED, errors.PermissionDenied.text)
        return rpc.LeaseKeepAliveResponse(ID=step.stream.pop(), TTL=6).SerializeToString()

    for lease in range(600):
        keeper.add(lease, 6, lambda lease=lease: lost.append(lease), began)
    while clock.now < began + 10:
        clock.now += keeper.wait_seconds()
        play(keeper.renew_due(), member, clock)
    assert sorted(lost) == expected
    assert len(streams) < 200


def test_lease_keep_alive_logs_in_and_succeeds_after_auth_is_enabled_on_the_server():
    clock = Clock()
    keeper = Keeper(Engine(Pool("a"), clock=clock, login=("user", "password")))
    tokens = iter(["", "new"])

    def member(step):
        if isinstance(step, Send):
            return rpc.AuthenticateResponse(token=next(tokens)).SerializeToString()
        if not isinstance(step, Open):
            return rpc.LeaseKeepAliveResponse(ID=1, TTL=6).SerializeToString()
        anonymous = CallError(Code.INVALID_ARGUMENT, errors.UserEmpty.text)
        return Renewals() if ("token", "new") in step.metadata else anonymous

    renewal = keeper.add(1, 6, lambda: None, clock.now)
    clock.now += 2
    for _ in range(2):
        play(keeper.renew_due(), member, clock)
    assert renewal.confirmed


def test_an_unanswered_renewal_of_a_long_lease_does_not_delay_a_short_lease():
    clock = Clock()
    keeper = Keeper(Engine(Pool("ab"), clock=clock))

    def silent(step):
        clock.now = step.deadline
        return TimeoutError()

    keeper.add(1, 60, pytest.fail, clock.now - 20)
    short = keeper.add(2, 3, pytest.fail, clock.now)
    play(keeper.renew_due(), silent, clock)
    assert clock.now <= short.due


@pytest.mark.parametrize(
    ("durations", "retry_after"), [([0.01, 0.01, 2.5], 10 * 2 / 3 / 8), ([1.2, 1.0, 1.1], 2.0)]
)
def test_a_renewal_waits_longer_for_its_first_attempt_only_if_all_recent_ones_were_slow(
    durations, retry_after
):
    """One member that has stalled says nothing about the link, or about the other members."""
    clock = Clock()
    engine = Engine(Pool("abc"), clock=clock)
    engine.renewal_durations += durations
    keeper = Keeper(engine)
    renewal = keeper.add(1, 10, pytest.fail, clock.now)
    clock.now = due = renewal.due

    def silent(step):
        clock.now = step.deadline
        return TimeoutError()

    play(keeper.renew_due(), silent, clock)
    assert clock.now - due == pytest.approx(retry_after)
