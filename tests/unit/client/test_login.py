"""When a refused token leads to a login, and how many logins members with different keys cost."""

import random

import pytest

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.plans import Clock, play

INVALID = CallError(Code.UNAUTHENTICATED, errors.InvalidAuthToken.text)
WRONG_PASSWORD = CallError(Code.INVALID_ARGUMENT, errors.AuthFailed.text)
DOWN = CallError(Code.UNAVAILABLE, "connection refused", sent=False)
BALANCER = "balancer"


class Members:
    """Each accepts only tokens that were signed with its key; `BALANCER` picks one at random."""

    def __init__(self, endpoints, *, stays=False, **keys):
        self.keys = keys
        self.clock = Clock()
        self.round_trip = 0.001
        self.logins = 0
        self.refusals = 0
        self._random = random.Random(1)
        self._engine = Engine(Pool(endpoints, stays=stays), login=("u", "p"), clock=self.clock)

    def put(self, **options):
        plan = self._engine.call(methods.PUT, rpc.PutRequest(key=b"k"), **options)
        play(plan, self._transmit, self.clock)

    def _transmit(self, step):
        self.clock.now += self.round_trip
        if self.clock.now > step.deadline:
            return CallError(Code.DEADLINE_EXCEEDED, "too late")
        member = step.endpoint
        if member == BALANCER:
            member = self._random.choice(list(self.keys))
        if step.path == methods.AUTHENTICATE.path:
            self.logins += 1
            return self.log_in(member)
        return self.serve(member, dict(step.metadata)["token"])

    def log_in(self, member):
        token = f"{self.keys[member]}.{self.logins}"
        return rpc.AuthenticateResponse(token=token).SerializeToString()

    def serve(self, member, token):
        if token.partition(".")[0] == self.keys[member]:
            return b""
        self.refusals += 1
        return INVALID


@pytest.mark.parametrize("stays", [False, True])
@pytest.mark.parametrize("names", ["ab", "abc", "abcde"])
@pytest.mark.parametrize("balanced", [False, True])
def test_calls_need_few_logins_while_members_change_their_token_signing_keys_one_by_one(
    balanced, names, stays
):
    members = Members([BALANCER] if balanced else names, stays=stays, **dict.fromkeys(names, "old"))
    for name in names:
        members.keys[name] = "new"
        for _ in range(1000):
            members.put()
    assert members.logins <= 5


def test_calls_to_explicit_endpoints_with_different_signing_keys_need_few_logins():
    members = Members("abc", a="new", b="old", c="old")
    for _ in range(100):
        for name in "abc":
            members.put(endpoint=name)
        members.put()
    assert members.logins <= 4
    members.keys.update(a="newest", b="newest", c="newest")
    for name in "abc":
        members.put(endpoint=name)


def test_an_expired_token_is_replaced_at_its_first_refusal():
    members = Members("a", a="0")
    members.put()
    for expiries in range(1, 10):
        members.clock.now += 300
        members.keys["a"] = str(expiries)
        members.put()
        assert (members.refusals, members.logins) == (expiries, expiries + 1)


@pytest.mark.parametrize("round_trip", [0.001, 0.1])
def test_a_call_logs_in_again_within_its_timeout_after_each_of_many_signing_key_changes(round_trip):
    members = Members("a", a="0")
    members.round_trip = round_trip
    for restarts in range(10):
        members.keys["a"] = str(restarts)
        members.put(timeout=1)
    assert members.logins == 10


def test_one_call_logs_in_again_after_each_of_many_server_restarts_and_succeeds():
    class Restarting(Members):
        def serve(self, member, token):
            response = super().serve(member, token)
            if response is not INVALID and self.logins < 10:
                self.keys[member] = str(self.logins)
                return DOWN
            return response

    members = Restarting("a", a="0")
    members.put(timeout=60)
    assert members.logins == 10


@pytest.mark.parametrize("endpoint", [None, "a"])
def test_a_call_raises_invalid_auth_token_after_a_few_logins_if_every_token_is_rejected(endpoint):
    members = Members("ab", a="key", b="key")
    members.serve = lambda *_: INVALID
    with pytest.raises(errors.InvalidAuthToken) as refused:
        members.put(endpoint=endpoint)
    assert members.logins <= 4
    assert not refused.value.timed_out
    assert not refused.value.maybe_applied


def test_a_login_with_an_outdated_password_raises_auth_failed_without_trying_other_members():
    members = Members("abc", a="old", b="old", c="old")
    members.put()
    members.keys.update(a="new", b="new", c="new")
    members.log_in = lambda _: WRONG_PASSWORD
    with pytest.raises(errors.AuthFailed):
        members.put()
    assert members.logins == 2
