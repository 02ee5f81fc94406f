"""Decides which changes of the membership are safe, which comes next, and which members may join.

The leader calls the planner once a second. Changes are made one at a time.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from pykvd.common.etcd.errors import Failure
from pykvd.store.membership import Action, Member

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from pykvd.cluster.autopilot.bootstrap import BootstrapMember

#: A learner that lacks at most this many entries of the leader's log counts as caught up.
CLOSE = 1000

#: A ready learner waits at most this many stabilization periods for a second learner, so that both
#: are promoted together.
PAIRING_WAIT_PERIODS = 6

#: Seconds that a learner must be unreachable, at least, before it is removed to make room for a new
#: member. Until then the learner may still be starting.
LEARNER_GRACE = 5.0

#: The failures with which `judge` refuses an addition or a removal that would cost the majority.
NO_MAJORITY = (Failure.UNHEALTHY, Failure.NOT_ENOUGH_STARTED)


class MemberHealth(NamedTuple):
    """A member's role, connection and replication lag, as the leader sees them now."""

    id: int
    name: str
    urls: tuple[str, ...]
    voter: bool
    connected: bool
    """Whether the member is connected to the leader now; always true for the leader."""
    wants_vote: bool = False
    """Whether the member was started with --join and asks to become a voter."""
    behind: int = 0
    """The number of entries in the leader's log that the member has not acknowledged."""


class Policy(NamedTuple):
    """The settings for automatic promotion and removal of members, in seconds and members.

    A `remove_dead_after` of 0 means never.
    """

    stabilization_time: float = 10.0
    remove_dead_after: float = 0.0
    min_members: int = 3
    target: int = 0
    """The intended number of members, if it is known."""
    max_learners: int = 1


class ChangeKind(Enum):
    """The kind of an automatic membership change: promoting a learner or removing a member."""

    PROMOTE = "promote"
    REMOVE = "remove"


class PlannedChange(NamedTuple):
    """A membership change that the leader should propose: its kind and the member's id."""

    kind: ChangeKind
    member: int


def majority(count: int) -> int:
    """Return the smallest majority of `count` voters."""
    return count // 2 + 1


def judge(
    action: Action, member: Member, members: Mapping[int, Member], writers: set[int]
) -> Failure | None:
    """Return the failure with which to refuse a membership change, or None if it is safe.

    `writers` are the members that can write to their logs now. They must be a majority of the
    present voters, to commit the change, and of the new voters, to go on afterwards.
    """
    if action is not Action.ADD and member.id not in members:
        # A change of an unknown member alters no majority, and is refused when it is applied.
        return None
    before = after = {each.id for each in members.values() if not each.is_learner}
    if action is Action.REMOVE:
        after = before - {member.id}
    # As in etcd, a single voter may always add a second voter, although the new member cannot start
    # before it is added.
    elif action is Action.PROMOTE or not (member.is_learner or len(before) == 1):
        after = before | {member.id}
    can_commit = _is_majority(writers, before)
    if can_commit and _is_majority(writers, after):
        return None
    if can_commit and action is Action.PROMOTE:
        return Failure.LEARNER_NOT_READY
    started = {each.id for each in members.values() if each.started}
    return Failure.UNHEALTHY if _is_majority(started, after) else Failure.NOT_ENOUGH_STARTED


def _is_majority(some: set[int], voters: set[int]) -> bool:
    return len(some & voters) >= majority(len(voters))


def is_feasible(members: Sequence[MemberHealth], action: Action, member: int) -> bool:
    """Return whether a membership change keeps a majority if all connected members can write."""
    known = {each.id: Member(each.id, each.name, each.urls, (), not each.voter) for each in members}
    connected = {each.id for each in members if each.connected}
    return judge(action, known[member], known, connected) is None


class MembershipPlanner:
    """Plans promotions and removals from how long each member was healthy or unreachable.

    Each leader starts with a new planner.
    """

    def __init__(self, policy: Policy) -> None:
        self._policy = policy
        self._healthy_since: dict[int, float] = {}
        self._gone_since: dict[int, float] = {}

    def next_change(self, members: Sequence[MemberHealth], now: float) -> PlannedChange | None:
        """Return the promotion or removal to propose now, if any.

        Call it regularly, also while a change is in progress.
        """
        for member in members:
            close = member.connected and member.behind <= CLOSE
            _note(self._healthy_since, member.id, now, holds=close)
            _note(self._gone_since, member.id, now, holds=not member.connected)
        present = {member.id for member in members}
        for since in (self._healthy_since, self._gone_since):
            for gone in since.keys() - present:
                del since[gone]
        return self._promotion(members, now) or self._removal(members, now)

    def _promotion(self, members: Sequence[MemberHealth], now: float) -> PlannedChange | None:
        learners = [each for each in members if not each.voter and each.wants_vote]
        ready = [each for each in learners if self._is_stable(each, now)]
        voters = [member for member in members if member.voter]
        if not ready or not is_feasible(members, Action.PROMOTE, min(ready).id):
            return None
        arriving = any(each.connected for each in learners if each not in ready)
        more = arriving or len(voters) + 1 < self._policy.target
        if len(voters) % 2 and len(ready) == 1 and more and self._may_wait(ready[0], now):
            # Wait for the next learner and promote both together: an even number of voters
            # tolerates no more failures than the odd number below it.
            return None
        return PlannedChange(ChangeKind.PROMOTE, min(ready).id)

    def _is_stable(self, member: MemberHealth, now: float) -> bool:
        since = self._healthy_since.get(member.id)
        return since is not None and now - since >= self._policy.stabilization_time

    def _may_wait(self, member: MemberHealth, now: float) -> bool:
        timeout = PAIRING_WAIT_PERIODS * self._policy.stabilization_time
        return now - self._healthy_since[member.id] < timeout

    def _removal(self, members: Sequence[MemberHealth], now: float) -> PlannedChange | None:
        timeout = self._policy.remove_dead_after
        spare_voters = sum(member.voter for member in members) > self._policy.min_members
        for member in self._gone_for(timeout, members, now) if timeout else ():
            is_spare = spare_voters or not member.voter
            if is_spare and is_feasible(members, Action.REMOVE, member.id):
                return PlannedChange(ChangeKind.REMOVE, member.id)
        return None

    def _gone_for(
        self, seconds: float, members: Sequence[MemberHealth], now: float
    ) -> list[MemberHealth]:
        """Return the members that are unreachable for over `seconds`, the longest first."""
        gone = [
            (self._gone_since.get(each.id, now), each) for each in members if not each.connected
        ]
        return [each for since, each in sorted(gone) if now - since > seconds]

    def plan_removals(
        self,
        members: Sequence[MemberHealth],
        newcomer: BootstrapMember,
        now: float,
        *,
        was_removed: bool = False,
    ) -> list[int]:
        """Return the members to remove, in order, before a newcomer is added as a learner.

        These are dead learners in its way, then the members that it replaces. Raises JoinRefused
        unless every step is possible, the addition included. A newcomer that `was_removed` earlier
        displaces no other member.
        """
        for each in members if was_removed else ():
            if reason := displaces(newcomer, each.id, each.name, each.urls):
                raise JoinRefused(reason)
        replaced = to_replace(members, newcomer)
        learners = [each for each in members if not each.voter and each.id not in replaced]
        surplus = max(0, len(learners) + 1 - self._policy.max_learners)
        grace = max(LEARNER_GRACE, self._policy.stabilization_time)
        gone = self._gone_for(grace, learners, now)
        if was_removed:
            gone = [each for each in gone if not each.name]
            if any(not each.name and each not in gone for each in learners):
                raise JoinRefused("a learner is starting, and may have this member's name")
        dead = gone[:surplus]
        if len(dead) < surplus:
            names = ", ".join(map(_described, learners)) or "none"
            limit = self._policy.max_learners
            raise JoinRefused(
                f"--max-learners={limit} allows no further learner; there are: {names}"
            )
        for learner in dead:
            _check_removal(members, learner)
        return [*(learner.id for learner in dead), *replaced]


def _note(since: dict[int, float], member: int, now: float, *, holds: bool) -> None:
    if holds:
        since.setdefault(member, now)
    else:
        since.pop(member, None)


class JoinRefused(Exception):  # noqa: N818 - an ordinary outcome, not a fault
    """Raised when a new member cannot join now; the text says why. The member may try again."""


def to_replace(members: Sequence[MemberHealth], newcomer: BootstrapMember) -> list[int]:
    """Return the members that a newcomer replaces, because they have its name or address.

    Those members have lost their data, including their votes, and must be removed first. Raises
    JoinRefused if one of them is running, or if removing it would endanger the majority.
    """
    lost = [
        member
        for member in members
        if member.name == newcomer.name or not set(member.urls).isdisjoint(newcomer.urls)
    ]
    for member in lost:
        if member.connected:
            raise JoinRefused(f"member {_described(member)} is running")
        _check_removal(members, member)
    return [member.id for member in lost]


def displaces(removed: BootstrapMember, member: int, name: str, urls: Sequence[str]) -> str:
    """Return why a removed member must not rejoin: another has its name or address; else empty.

    The removed member would displace a member that has its name or its address. A member with both
    is the same host, which has run on another disk, and may be replaced.
    """
    has_name = name == removed.name
    has_address = not set(urls).isdisjoint(removed.urls)
    if not name or has_name == has_address:
        return ""
    return (
        f"this member was removed, and {name} at {','.join(urls)} has its "
        f"{'name' if has_name else 'address'} now: stop this member. Only if that one is gone for "
        f"good, run `pykvctl member remove {member:x}`"
    )


def _check_removal(members: Sequence[MemberHealth], member: MemberHealth) -> None:
    if not is_feasible(members, Action.REMOVE, member.id):
        raise JoinRefused(f"no majority would be left without member {member.id:x}")


def _described(member: MemberHealth) -> str:
    return f"{member.id:x} ({member.name or ', '.join(member.urls)})"
