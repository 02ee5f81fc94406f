"""What is sent again, where, for how long; and logins."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.login import RECENT_S
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import REQUIRE_LEADER, Open, Pause, Receive, Send, Step
from pykvd.client.inputs import requests
from pykvd.client.services import calls, leases
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.network import LOST, REFUSED, Network
from tests.unit.client.plans import Clock, play, play_on

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from pykvd.client.core.methods import Method

SILENT = CallError(Code.DEADLINE_EXCEEDED, "context deadline exceeded")
STALE = CallError(Code.UNAUTHENTICATED, errors.InvalidAuthToken.text)
WRITES = [
    (methods.PUT, rpc.PutRequest(key=b"k")),
    (methods.DELETE, rpc.DeleteRangeRequest(key=b"k")),
    (methods.TXN, rpc.TxnRequest()),
    (methods.COMPACT, rpc.CompactionRequest(revision=1)),
    (methods.GRANT_ID, rpc.LeaseGrantRequest(ID=7)),
    (methods.MEMBER_ADD, rpc.MemberAddRequest()),
    (methods.MEMBER_REMOVE, rpc.MemberRemoveRequest()),
    (methods.MEMBER_UPDATE, rpc.MemberUpdateRequest()),
    (methods.MEMBER_PROMOTE, rpc.MemberPromoteRequest()),
    (methods.DEFRAGMENT, rpc.DefragmentRequest()),
    (methods.AUTH_ENABLE, rpc.AuthEnableRequest()),
    (methods.USER_ADD, rpc.AuthUserAddRequest()),
    (methods.USER_CHANGE_PASSWORD, rpc.AuthUserChangePasswordRequest()),
    (methods.ROLE_GRANT, rpc.AuthRoleGrantPermissionRequest()),
]
READS = [
    (methods.RANGE, rpc.RangeRequest(key=b"k")),
    (methods.REPEATABLE_TXN, rpc.TxnRequest()),
    (methods.STATUS, rpc.StatusRequest()),
    (methods.REVOKE, rpc.LeaseRevokeRequest(ID=1)),
]


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def make(clock: Clock) -> Callable[..., Engine]:
    def make(endpoints: str = "ab", **options: object) -> Engine:
        return Engine(Pool(endpoints), clock=clock, **options)  # type: ignore[arg-type]

    return make


@pytest.mark.parametrize(("method", "request_"), WRITES)
@pytest.mark.parametrize("failure", [LOST, SILENT, CallError(Code.INTERNAL, "?")])
def test_without_deduplication_a_write_that_may_have_reached_the_server_is_not_retried(
    make: Callable[..., Engine],
    clock: Clock,
    method: Method[Message, Message],
    request_: Message,
    failure: CallError,
) -> None:
    network = Network(failure)
    with pytest.raises(errors.EtcdError) as raised:
        play(make().call(method, request_), network, clock)
    assert len(network.sent) == 1
    assert raised.value.maybe_applied


@pytest.mark.parametrize(("method", "request_"), WRITES)
def test_a_write_that_was_not_sent_goes_to_the_next_endpoint(
    make: Callable[..., Engine],
    clock: Clock,
    method: Method[Message, Message],
    request_: Message,
) -> None:
    network = Network(REFUSED, b"")
    play(make().call(method, request_), network, clock)
    assert [step.endpoint for step in network.sent] == ["a", "b"]


@pytest.mark.parametrize(("method", "request_"), READS)
@pytest.mark.parametrize("failure", [LOST, REFUSED, SILENT])
def test_idempotent_calls_are_retried_until_the_deadline(
    make: Callable[..., Engine],
    clock: Clock,
    method: Method[Message, Message],
    request_: Message,
    failure: CallError,
) -> None:
    network = Network(failure, failure, failure, b"")
    play(make().call(method, request_), network, clock)
    assert [step.endpoint for step in network.sent] == list("abab")
    start = clock.now
    network = Network(failure)
    with pytest.raises(errors.Unavailable) as raised:
        play(make().call(method, request_, 3.0), network, clock)
    assert 2.0 < clock.now - start <= 3.0
    assert raised.value.maybe_applied is (method is methods.REVOKE and failure is not REFUSED)
    assert raised.value.timed_out


def test_a_timed_out_call_reports_the_connection_error_rather_than_the_deadline(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(REFUSED, REFUSED, CallError(Code.DEADLINE_EXCEEDED, "late", sent=False))
    with pytest.raises(errors.Unavailable, match="nobody there") as raised:
        play(make().call(methods.PUT, rpc.PutRequest(key=b"k"), 1.0), network, clock)
    assert not isinstance(raised.value, errors.DeadlineExceeded)


def test_a_retryable_read_spends_only_half_its_timeout_on_one_of_several_endpoints(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(b"")
    play(make().call(methods.RANGE, rpc.RangeRequest(key=b"k"), 10.0), network, clock)
    play(make().call(methods.PUT, rpc.PutRequest(key=b"k"), 10.0), network, clock)
    play(make("a").call(methods.RANGE, rpc.RangeRequest(key=b"k"), 10.0), network, clock)
    left = [step.deadline - clock.now for step in network.sent]
    assert left == [5.0, 10.0, 10.0]


def test_a_snapshot_download_gets_its_full_timeout_once_a_server_is_reached(
    make: Callable[..., Engine], clock: Clock
) -> None:
    """A snapshot of a large store: its first piece takes a while."""
    deadlines = []

    class Slow:
        def send(self, message: bytes, *, last: bool = False) -> None:
            assert last

    def answer(step: Step) -> object:
        if isinstance(step, Open):
            return Slow()
        assert isinstance(step, Receive)
        deadlines.append(step.deadline)
        return b"piece"

    plan = make().download(methods.SNAPSHOT, rpc.SnapshotRequest(), 60.0, None, reach=1.0)
    assert play(plan, answer, clock)[1] == b"piece"
    assert deadlines == [clock.now + 60.0]


def test_an_application_error_from_the_server_is_not_retried(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(CallError(Code.OUT_OF_RANGE, errors.Compacted.text))
    with pytest.raises(errors.Compacted):
        play(make().call(methods.RANGE, rpc.RangeRequest(key=b"k")), network, clock)
    assert len(network.sent) == 1


@pytest.mark.parametrize(("endpoints", "attempts"), [("a", 1), ("ab", 2)])
def test_a_call_refused_by_a_learner_is_retried_at_another_endpoint(
    make: Callable[..., Engine], clock: Clock, endpoints: str, attempts: int
) -> None:
    learner = CallError(Code.UNAVAILABLE, errors.NotSupportedForLearner.text)
    network = Network(learner, b"")
    try:
        play(make(endpoints).call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)
    except errors.NotSupportedForLearner:
        assert attempts == 1
    assert len(network.sent) == attempts


@pytest.mark.parametrize(
    "given_up",
    [
        CallError(Code.CANCELLED, "stream reset by the server (8)"),
        CallError(Code.CANCELLED, errors.RequestCanceled.text),
        CallError(Code.UNKNOWN, "context deadline exceeded"),
    ],
)
def test_a_call_cancelled_by_the_server_is_retried_if_a_read_and_maybe_applied_if_a_write(
    make: Callable[..., Engine], clock: Clock, given_up: CallError
) -> None:
    network = Network(given_up, b"")
    play(make().call(methods.RANGE, rpc.RangeRequest(key=b"k")), network, clock)
    assert [step.endpoint for step in network.sent] == ["a", "b"]
    with pytest.raises(errors.EtcdError) as raised:
        play(make().call(methods.PUT, rpc.PutRequest(key=b"k")), Network(given_up), clock)
    assert raised.value.maybe_applied
    if given_up.message not in errors.BY_TEXT:
        assert isinstance(raised.value, errors.Unavailable)


def test_a_call_on_a_closed_transport_is_not_retried(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(CallError(Code.CANCELLED, "the server is closed", sent=False))
    with pytest.raises(errors.Cancelled):
        play(make().call(methods.RANGE, rpc.RangeRequest(key=b"k")), network, clock)
    assert len(network.sent) == 1


def _page(revision: int, *keys: bytes, more: bool = False) -> bytes:
    page = rpc.RangeResponse(more=more)
    page.header.revision = revision
    for key in keys:
        page.kvs.add(key=key)
    return page.SerializeToString()


def test_a_paged_scan_retries_at_other_members_if_one_lacks_its_revision(
    make: Callable[..., Engine], clock: Clock
) -> None:
    lags = CallError(Code.OUT_OF_RANGE, errors.FutureRevision.text)
    request = requests.range_request("k", prefix=True, serializable=True)
    scan = calls.Scan(make("abc"), request, 1, None)
    network = Network(_page(9, b"k1", more=True), lags, lags, lags, _page(9, b"k2"))
    keys = [kv.key for _ in range(2) for kv in play(scan.page(), network, clock)]
    assert keys == [b"k1", b"k2"]
    asked = rpc.RangeRequest.FromString(network.sent[-1].request)
    assert (asked.revision, asked.serializable) == (9, True)


def test_a_paged_scan_at_a_user_given_future_revision_raises_without_retrying(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(CallError(Code.OUT_OF_RANGE, errors.FutureRevision.text))
    request = requests.range_request("k", prefix=True, revision=99)
    with pytest.raises(errors.FutureRevision):
        play(calls.Scan(make(), request, 1, None).page(), network, clock)
    assert len(network.sent) == 1


def test_a_call_with_an_explicit_endpoint_retries_only_at_that_endpoint(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(REFUSED, REFUSED, b"")
    play(make().call(methods.STATUS, rpc.StatusRequest(), endpoint="b"), network, clock)
    assert {step.endpoint for step in network.sent} == {"b"}


def _token(name: str) -> bytes:
    return rpc.AuthenticateResponse(token=name).SerializeToString()


def test_the_client_logs_in_once_and_again_only_when_its_token_is_rejected(
    make: Callable[..., Engine], clock: Clock
) -> None:
    engine = make(login=("user", "password"))
    network = Network(_token("one"), b"", b"", STALE, _token("two"), b"")
    for _ in range(3):
        play(engine.call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)
    paths = [step.path.rpartition("/")[2] for step in network.sent]
    assert paths == ["Authenticate", "Put", "Put", "Put", "Authenticate", "Put"]
    assert network.sent[1].metadata == (("token", "one"), *REQUIRE_LEADER)
    assert network.sent[-1].metadata == (("token", "two"), *REQUIRE_LEADER)


def test_concurrent_calls_share_one_login(make: Callable[..., Engine], clock: Clock) -> None:
    engine = make(login=("user", "password"))
    first = engine.call(methods.PUT, rpc.PutRequest(key=b"k"))
    second = engine.call(methods.PUT, rpc.PutRequest(key=b"k"))
    login = next(first)
    assert isinstance(login, Send)
    assert isinstance(next(second), Pause)
    put = first.send(_token("one"))
    assert isinstance(put, Send)
    network = Network(b"")
    play_on(second, network, clock)
    assert [step.metadata for step in network.sent] == [put.metadata]


@pytest.mark.parametrize("login", [None, ("user", "password")])
def test_a_write_refused_for_an_old_auth_revision_is_retried(make, clock, login):
    old = CallError(Code.INVALID_ARGUMENT, errors.AuthOldRevision.text)
    logins = _token("one"), old, _token("two"), old, _token("three")
    responses = (*logins, b"") if login else (old, old, b"")
    network = Network(*responses)
    play(make(login=login).call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)
    assert len(network.sent) == len(responses)


def test_a_call_logs_in_again_if_the_token_from_a_concurrent_login_is_rejected_too(
    make: Callable[..., Engine], clock: Clock
) -> None:
    engine = make(login=("user", "password"))
    slow = engine.call(methods.PUT, rpc.PutRequest(key=b"k"))
    next(slow)
    slow.send(_token("one"))
    play(engine.call(methods.PUT, rpc.PutRequest()), Network(STALE, _token("two"), b""), clock)
    assert slow.throw(STALE).metadata[0] == ("token", "two")
    clock.now += RECENT_S
    assert slow.throw(STALE).path.endswith("/Authenticate")


def test_calls_carry_no_token_if_the_server_has_auth_disabled(
    make: Callable[..., Engine], clock: Clock
) -> None:
    off = CallError(Code.FAILED_PRECONDITION, errors.AuthNotEnabled.text)
    network = Network(off, b"")
    play(make(login=("u", "p")).call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)
    assert network.sent[1].metadata == REQUIRE_LEADER


def test_a_wrong_password_raises_auth_failed(make: Callable[..., Engine], clock: Clock) -> None:
    network = Network(CallError(Code.INVALID_ARGUMENT, errors.AuthFailed.text))
    engine = make(login=("user", "wrong"))
    with pytest.raises(errors.AuthFailed):
        play(engine.call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)


def test_endpoints_are_refreshed_periodically_from_the_member_list(
    make: Callable[..., Engine], clock: Clock
) -> None:
    members = rpc.MemberListResponse(
        members=[
            rpc.Member(clientURLs=["http://x:1"]),
            rpc.Member(clientURLs=["http://y:1"]),
            rpc.Member(clientURLs=["http://learner:1"], isLearner=True),
        ]
    )
    engine = make("a", sync_interval=30.0)
    network = Network(members.SerializeToString(), b"")
    play(engine.call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)
    assert engine.pool.endpoints == ["http://x:1", "http://y:1"]
    play(engine.call(methods.PUT, rpc.PutRequest(key=b"k")), network, clock)
    assert len(network.sent) == 3
    clock.now += 31
    network.answers = [LOST]
    with pytest.raises(errors.Unavailable):
        play(engine.call(methods.PUT, rpc.PutRequest(key=b"k"), 1.0), network, clock)
    assert engine.pool.endpoints == ["http://x:1", "http://y:1"]


def test_lease_revoke_treats_not_found_as_success_only_after_an_attempt_with_a_lost_response(
    make: Callable[..., Engine], clock: Clock
) -> None:
    gone = CallError(Code.NOT_FOUND, errors.LeaseNotFound.text)
    for failure in (LOST, SILENT):
        network = Network(failure, gone)
        play(leases.revoke(make(), 7, None), network, clock)
        assert len(network.sent) == 2
    for answers in ([gone], [REFUSED, gone]):
        with pytest.raises(errors.LeaseNotFound):
            play(leases.revoke(make(), 7, None), Network(*answers), clock)


def test_a_refused_login_raises_auth_failed_without_sending_the_call(
    make: Callable[..., Engine], clock: Clock
) -> None:
    network = Network(CallError(Code.INVALID_ARGUMENT, errors.AuthFailed.text), b"")
    with pytest.raises(errors.AuthFailed):
        play(make(login=("u", "wrong")).call(methods.PUT, rpc.PutRequest()), network, clock)
    assert len(network.sent) == 1
