"""The checks of rights, alarms, times, leases' records and hand-overs can fail, as each test shows.

Each breaks one rule on purpose, mostly on one member only, and sees it caught.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from pykvd.cluster.node.leader.leader import LeaderParts
from pykvd.cluster.space.alarm import SpaceAlarm
from pykvd.common.etcd.errors import Failure
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.permissions import Permissions
from pykvd.store.auth.store import AuthStore
from tests.simulation.first_failure import first_failure
from tests.simulation.simulator.auth_check import check_auth
from tests.simulation.simulator.auth_model import AuthState, Interval, Roles, Users
from tests.simulation.simulator.operation import Method, Operation, Outcome
from tests.simulation.simulator.raft_checks import Violation
from tests.simulation.simulator.time_check import Times, check_times

if TYPE_CHECKING:
    from collections.abc import Callable

#: No drawn plan has both users and lasting faults, whose client does not log in.
USERS = {"users": ("u1", "u2"), "lasting": (), "weights": {"put": 3.0, "delete": 1.0, "txn": 1.0}}
#: A small cluster without costly troubles, so that a long run is cheap.
SMALL = {"size": 1, "greedy": 0} | dict.fromkeys(
    ("membership", "autopilot", "disaster", "rot", "rollout"), False
)


def on_leader_only(method: Callable[..., Any], otherwise: object = None) -> Callable[..., Any]:
    """A method of what has a lessor that followers skip."""

    def skip(self: Any, *arguments: Any) -> Any:
        return method(self, *arguments) if self.lessor.primary else otherwise

    return skip


def test_the_simulation_detects_permissions_checked_only_on_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("check_put", "check_delete", "check_txn"):
        monkeypatch.setattr(Permissions, name, on_leader_only(getattr(Permissions, name)))
    failure = first_failure((), **USERS)
    assert any(words in failure for words in ("answers", "others found", "another state"))


def test_the_simulation_detects_permissions_that_are_not_rechecked_at_apply(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The member that proposes it looks; meanwhile they may have been taken away."""
    for name in ("check_put", "check_delete", "check_txn"):
        monkeypatch.setattr(Permissions, name, lambda *_: None)
    assert "expected='right'" in first_failure((), **USERS)


def test_the_simulation_detects_cached_permissions_of_an_old_auth_revision(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Merged permissions are kept although a role has changed."""
    monkeypatch.setattr(AuthStore, "_forget_grants_with", lambda *_: None)
    # Whichever comes first: a command that is judged wrongly or differently, or a read.
    failure = first_failure((), **USERS, **SMALL, readers=0, seconds=40.0)
    signs = ("expected=", "others found", "was refused, though its user may")
    assert any(words in failure for words in signs)


def test_the_simulation_detects_users_lost_in_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    load = AuthStore.load

    def forget(self: AuthStore, table: Callable[[str], list[tuple[bytes, bytes]]]) -> None:
        load(self, table)
        self.users.pop("u1", None)

    monkeypatch.setattr(AuthStore, "load", forget)
    assert "another state" in first_failure(("crash", "crash all"), **USERS)


def test_the_simulation_detects_an_alarm_applied_on_one_member_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Applier, "_alarm", on_leader_only(Applier._alarm, b"\n\x00"))
    failure = first_failure((), weights={"alarm": 5.0, "put": 1.0})
    # Also the answer is not that of a member that carries it out.
    assert any(each in failure for each in ("others found", "another state", "at revision 0"))


@pytest.mark.long
def test_the_simulation_detects_a_nospace_alarm_that_stays_although_there_is_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def forget(*_: object) -> None:
        pass

    monkeypatch.setattr(SpaceAlarm, "_end_alarms", forget)
    settings = {"quota_bytes": 80_000, "value_bytes": 1000, "compaction": True, "users": ()}
    often = {"weights": {"put": 3.0, "compact": 1.0}, "think_seconds": 0.1, "membership": False}
    assert "its alarm NOSPACE stays" in first_failure((), **settings, **often)


def test_the_simulation_detects_an_alarm_that_refuses_no_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Applier, "_check_alarms", lambda *_: None)
    assert "expected='alarm'" in first_failure((), weights={"alarm": 5.0, "put": 1.0})


@pytest.mark.long
def test_the_simulation_detects_a_downgrade_target_lost_in_a_restart(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    load = Applier.load

    def forget(self: Applier) -> None:
        load(self)
        self.downgrade_target = ""

    monkeypatch.setattr(Applier, "load", forget)
    weights = {"downgrade": 5.0, "put": 1.0}
    assert "downgrade" in first_failure(("crash", "crash all"), weights=weights)


def test_the_simulation_detects_revision_times_taken_from_each_members_own_clock(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    changed = Applier.changed
    monkeypatch.setattr(
        Applier,
        "changed",
        lambda self, _, before: changed(self, round(self._clock() * 1e9), before),
    )
    assert "timeline" in first_failure((), weights={"put": 1.0})


def test_the_simulation_detects_lease_checkpoints_applied_only_on_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    name = "_lease_checkpoint"
    monkeypatch.setattr(Applier, name, on_leader_only(Applier._lease_checkpoint, b""))
    assert "leases" in first_failure((), weights={"lease": 3.0, "put": 1.0})


@pytest.mark.long
def test_the_simulation_detects_a_move_leader_that_succeeds_without_a_transfer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def ask(self: LeaderParts, target: int) -> None:
        if not self._local.is_leader:
            raise Failure.NOT_LEADER.error()

    monkeypatch.setattr(LeaderParts, "move_leader", ask)
    assert "never led" in first_failure((), weights={"move": 5.0})


# The checks at the end of a run


def states() -> list[AuthState]:
    """Auth is off until 1; then u may read k0, from 5 on no more."""
    grant: Roles = {"r": ((0, Interval(b"k0", b"k1")),)}
    users: Users = {"u": (b"p0", ("r",)), "root": (b"p0", ("root",))}
    off = AuthState(0.0, False, 1, {}, {})
    return [off, AuthState(1.0, True, 7, users, grant), AuthState(5.0, True, 8, users, {})]


def asked(method: Method, request: Any, at: float, user: str = "u") -> Operation:
    """An operation that was answered a second later."""
    operation = Operation(1, 1, 1, method, request, at, user, at + 1.0)
    operation.outcome = Outcome.ANSWERED
    return operation


@pytest.mark.parametrize(("at", "fine"), [(0.5, True), (2.0, True), (4.5, True), (5.5, False)])
def test_the_auth_check_rejects_a_read_after_its_permission_was_revoked(
    at: float, fine: bool
) -> None:
    history = [asked(Method.RANGE, rpc.RangeRequest(key=b"k0"), at)]
    if fine:
        check_auth(history, states())
        return
    with pytest.raises(Violation, match="may not read"):
        check_auth(history, states())
    history[0].request.serializable = True
    check_auth(history, states())


def test_the_auth_check_rejects_the_denial_of_a_permitted_read() -> None:
    read = asked(Method.RANGE, rpc.RangeRequest(key=b"k0"), 2.0)
    read.outcome, read.error = Outcome.REFUSED, Failure.PERMISSION_DENIED.text
    with pytest.raises(Violation, match="was refused"):
        check_auth([read], states())


def test_the_auth_check_rejects_a_successful_login_with_a_wrong_password() -> None:
    request = rpc.AuthenticateRequest(name="u", password="p1")
    with pytest.raises(Violation, match="got a token"):
        check_auth([asked(Method.AUTHENTICATE, request, 2.0)], states())


def test_the_auth_check_rejects_a_role_change_by_a_user_other_than_root() -> None:
    request = rpc.AuthRoleAddRequest(name="r9")
    check_auth([asked(Method.ROLE_ADD, request, 2.0, "root")], states())
    with pytest.raises(Violation, match="root alone"):
        check_auth([asked(Method.ROLE_ADD, request, 2.0)], states())


SECOND = 10**9
TIMES = [0, 0, 10 * SECOND, 11 * SECOND, 12 * SECOND]


@pytest.mark.parametrize(
    ("seconds", "revision", "fine"),
    [(10.5, 2, True), (10.5, 1, True), (10.5, 3, False), (11.5, 1, False), (13.5, 3, False)],
)
def test_the_checker_of_revision_at_time_queries_rejects_wrong_revisions_only(
    seconds: float, revision: int, fine: bool
) -> None:
    request = pb.RevisionAtRequest(time_ns=round(seconds * SECOND))
    operation = asked(Method.REVISION_AT, request, 1.0)
    operation.response = pb.RevisionAtResponse(revision=revision, time_ns=TIMES[revision])
    operation.response.header.revision = 4
    if fine:
        check_times([operation], Times(TIMES), -1)
        return
    with pytest.raises(Violation, match="tells"):
        check_times([operation], Times(TIMES), -1)
