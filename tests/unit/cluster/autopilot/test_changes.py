"""What the leader changes by itself, told as stories of members and seconds."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.cluster.autopilot.bootstrap import BootstrapMember
from pykvd.cluster.autopilot.changes import (
    CLOSE,
    ChangeKind,
    JoinRefused,
    MemberHealth,
    MembershipPlanner,
    Policy,
    is_feasible,
    judge,
    majority,
    to_replace,
)
from pykvd.common.etcd.errors import Failure
from pykvd.store.membership import Action, Member
from tests.harness.models import model_settings

POLICY = Policy(stabilization_time=10, remove_dead_after=60, min_members=3)


def members(text: str) -> list[MemberHealth]:
    """Members as `1 2- 3?! 4?~`: `-` is gone, `?` a learner, `!` wants no vote, `~` far behind."""
    seen = []
    for word in text.split():
        number = int(word.rstrip("-?!~"))
        seen.append(
            MemberHealth(
                id=number,
                name=f"n{number}",
                urls=(f"http://n{number}:1",),
                voter="?" not in word,
                connected="-" not in word,
                wants_vote="!" not in word,
                behind=CLOSE + 1 if "~" in word else 0,
            )
        )
    return seen


STORIES = {
    "a learner votes after ten good seconds": ["0 1 2 3?", "9 1 2 3?", "10 1 2 3? > promote 3"],
    "a learner that was added by hand stays one": ["0 1 2 3?!", "100 1 2 3?!"],
    "a fourth voter waits for no dead learner": ["0 1 2 3 4? 5?-", "10 1 2 3 4? 5?- > promote 4"],
    "a third voter waits for no fourth": ["0 1 2 3? 4?~", "10 1 2 3? 4?~ > promote 3"],
    "a loss of contact starts the time anew": [
        "0 1 2 3?",
        "5 1 2 3?-",
        "6 1 2 3?",
        "12 1 2 3?",
        "16 1 2 3? > promote 3",
    ],
    "one that lags does not vote": [
        "0 1 2 3?~",
        "50 1 2 3?~",
        "51 1 2 3?",
        "61 1 2 3? > promote 3",
    ],
    "two arriving together vote together": [
        "0 1 2 3 4?",
        "8 1 2 3 4? 5?",
        "12 1 2 3 4? 5?",
        "18 1 2 3 4? 5? > promote 4",
        "19 1 2 3 4 5? > promote 5",
    ],
    "one that never gets ready holds up the other for a while only": [
        "0 1 2 3 4? 5?~",
        "12 1 2 3 4? 5?~",
        "59 1 2 3 4? 5?~",
        "60 1 2 3 4? 5?~ > promote 4",
    ],
    "no vote is given while most voters are gone": ["0 1 2- 3- 4?", "20 1 2- 3- 4?"],
    "the dead are removed one at a time": [
        "0 1 2 3 4- 5-",
        "60 1 2 3 4- 5-",
        "61 1 2 3 4- 5- > remove 4",
        "62 1 2 3 5- > remove 5",
        "63 1 2 3",
    ],
    "never below the least number": ["0 1 2 3-", "100 1 2 3-"],
    "a learner does not count towards the least number": ["0 1 2 3- 4?~", "100 1 2 3- 4?~"],
    "a dead learner goes whatever the number": ["0 1 2 3?-", "100 1 2 3?- > remove 3"],
    "never without a majority": ["0 1 2 3- 4- 5-", "100 1 2 3- 4- 5-"],
    "one that came back stays": ["0 1 2 3 4-", "59 1 2 3 4", "61 1 2 3 4-", "100 1 2 3 4-"],
}


@pytest.mark.parametrize("story", STORIES.values(), ids=STORIES.keys())
def test_autopilot_plans_the_expected_member_changes_for_scripted_member_health_over_time(
    story: list[str],
) -> None:
    planner = MembershipPlanner(POLICY)
    for line in story:
        before, _, expected = line.partition(" > ")
        second, _, text = before.partition(" ")
        change = planner.next_change(members(text), float(second))
        told = f"{change.kind.value} {change.member}" if change else ""
        assert told == expected, line


def test_promoting_the_first_of_two_expected_learners_waits_a_while_for_the_second() -> None:
    """Two voters are no gain over one; but the wait has an end."""
    planner = MembershipPlanner(POLICY._replace(target=3))
    assert planner.next_change(members("1 2?"), 0.0) is None
    assert planner.next_change(members("1 2?"), 15.0) is None
    assert planner.next_change(members("1 2? 3?"), 20.0) is None
    assert planner.next_change(members("1 2? 3?"), 30.0) == (ChangeKind.PROMOTE, 2)
    assert planner.next_change(members("1 2 3?"), 31.0) == (ChangeKind.PROMOTE, 3)
    planner = MembershipPlanner(POLICY._replace(target=3))
    assert planner.next_change(members("1 2?"), 0.0) is None
    assert planner.next_change(members("1 2?"), 60.0) == (ChangeKind.PROMOTE, 2)


def test_the_last_expected_learner_is_promoted_without_waiting_for_another() -> None:
    planner = MembershipPlanner(POLICY._replace(target=2))
    assert planner.next_change(members("1 2?"), 0.0) is None
    assert planner.next_change(members("1 2?"), 10.0) == (ChangeKind.PROMOTE, 2)


STATES = st.lists(
    st.lists(st.sampled_from(["", "-", "?", "?-", "?~"]), min_size=1, max_size=7), max_size=30
)


@model_settings(max_examples=200)
@given(STATES)
def test_no_planned_membership_change_leaves_less_than_a_majority_of_voters_connected(
    states: list[list[str]],
) -> None:
    """Whatever happens, a change leaves more connected voters than half, before and after it."""
    planner = MembershipPlanner(POLICY)
    for second, marks in enumerate(states):
        seen = members("0 " + " ".join(f"{i}{mark}" for i, mark in enumerate(marks, 1)))
        change = planner.next_change(seen, second * 15.0)
        if change is None:
            continue
        voters = {member.id: member for member in seen if member.voter}
        if change.kind is ChangeKind.PROMOTE:
            voters[change.member] = next(each for each in seen if each.id == change.member)
            assert voters[change.member].connected
        else:
            assert not next(each for each in seen if each.id == change.member).connected
            assert change.member not in voters or len(voters) > POLICY.min_members
            voters.pop(change.member, None)
        assert sum(each.connected for each in voters.values()) >= majority(len(voters))


def test_dead_members_are_not_removed_under_the_default_policy() -> None:
    planner = MembershipPlanner(Policy())
    assert {planner.next_change(members("1 2 3 4-"), second) for second in (0.0, 1e9)} == {None}


def test_a_joining_member_replaces_only_a_dead_member_with_its_name_or_url() -> None:
    wiped = BootstrapMember("n3", ("http://new:1",))
    assert to_replace(members("1 2 3-"), wiped) == [3]
    assert to_replace(members("1 2 3-"), BootstrapMember("other", ("http://n3:1",))) == [3]
    assert to_replace(members("1 2 3"), BootstrapMember("n4", ("http://n4:1",))) == []
    assert to_replace(members("1 2- 3?-"), BootstrapMember("n4", ("http://n4:1",))) == []


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("1 2 3", "is running"),
        ("1 2- 3-", "no majority"),
        ("1 3-", "no majority"),
        ("1 2- 3?-", "no majority"),
    ],
)
def test_replacing_a_member_is_refused_if_it_still_runs_or_there_is_no_majority(
    text: str, reason: str
) -> None:
    with pytest.raises(JoinRefused, match=reason):
        to_replace(members(text), BootstrapMember("n3", ("http://n3:1",)))


@pytest.mark.parametrize(
    ("action", "number", "writers", "refusal"),
    [
        (Action.REMOVE, 3, {1, 2}, None),
        (Action.REMOVE, 3, {1, 3, 4}, Failure.UNHEALTHY),
        (Action.REMOVE, 4, {1, 4}, Failure.UNHEALTHY),
        (Action.REMOVE, 2, {1, 2}, Failure.NOT_ENOUGH_STARTED),
        (Action.ADD, 5, {1, 2, 3}, None),
        (Action.ADD, 5, {1, 2, 4}, Failure.NOT_ENOUGH_STARTED),
        (Action.PROMOTE, 4, {1, 2, 4}, None),
        (Action.PROMOTE, 4, {1, 2}, Failure.LEARNER_NOT_READY),
        (Action.PROMOTE, 4, {1, 4}, Failure.UNHEALTHY),
        (Action.PROMOTE, 404, {1, 2}, None),
        (Action.REMOVE, 404, {1}, None),
    ],
)
def test_the_quorum_check_of_a_member_change_counts_only_voters_that_accept_writes(
    action, number, writers, refusal
) -> None:
    """Voter 3 has not published its name, and 4 is a learner."""
    known = {n: Member(n, "name" * (n != 3), (), is_learner=n == 4) for n in range(1, 5)}
    assert judge(action, Member(number, "", ()), known, writers) is refusal


@pytest.mark.parametrize(
    ("action", "voters", "is_learner", "refusal"),
    [
        (Action.ADD, 3, True, None),
        (Action.ADD, 3, False, Failure.UNHEALTHY),
        (Action.ADD, 1, False, None),
        (Action.PROMOTE, 1, True, Failure.LEARNER_NOT_READY),
    ],
)
def test_with_a_bare_majority_healthy_only_a_learner_or_a_second_voter_may_be_added(
    action, voters, is_learner, refusal
):
    silent = Member(9, "", (), is_learner=is_learner)
    known = {n: Member(n, "name", ()) for n in range(voters)}
    if action is Action.PROMOTE:
        known[silent.id] = silent
    assert judge(action, silent, known, {*range(majority(voters))}) is refusal


def room(text: str, seconds: float, learners: int = 1) -> list[int]:
    """What is removed for a new n3 when the members have been like this for `seconds`."""
    planner = MembershipPlanner(POLICY._replace(max_learners=learners))
    planner.next_change(members(text), 0.0)
    return planner.plan_removals(members(text), BootstrapMember("n3", ("http://n3:1",)), seconds)


def test_replacing_a_voter_first_removes_a_dead_learner_if_no_learner_slot_is_free() -> None:
    assert room("1 2 3- 4?-", 11.0) == [4, 3]
    assert room("1 2 3- 4?-", 11.0, learners=2) == [3]
    assert room("1 2 3?-", 0.0) == [3]


@pytest.mark.parametrize(("text", "seconds"), [("1 2 3- 4?", 99.0), ("1 2 3- 4?-", 9.0)])
def test_a_replacement_member_is_refused_while_a_live_or_just_lost_learner_fills_the_slot(
    text: str, seconds: float
) -> None:
    with pytest.raises(JoinRefused, match=r"--max-learners=1 .* 4 \(n4\)"):
        room(text, seconds)


@model_settings(max_examples=200)
@given(st.lists(st.sampled_from(["", "-", "?", "?-"]), max_size=6), st.integers(0, 3))
def test_making_room_for_a_joining_member_removes_only_dead_members_and_frees_a_learner_slot(
    marks: list[str], learners: int
) -> None:
    text = "0 " + " ".join(f"{i}{mark}" for i, mark in enumerate(marks, 1))
    try:
        plan = room(text, 99.0, learners)
    except JoinRefused:
        return
    seen = members(text)
    for member in plan:
        assert is_feasible(seen, Action.REMOVE, member)
        assert not next(each for each in seen if each.id == member).connected
        seen = [each for each in seen if each.id != member]
    assert sum(not each.voter for each in seen) < learners
    assert "n3" not in [each.name for each in seen]


@pytest.mark.parametrize(
    ("name", "host", "learner", "outcome"),
    [
        ("n3", "n3", None, [3]),
        ("n9", "n9", None, []),
        ("n3", "n9", None, "has its name"),
        ("n9", "n3", None, "has its address"),
        ("n9", "n9", ("n4", False), "no further learner"),
        ("n9", "n9", ("", False), [4]),
        ("n9", "n4", ("", False), [4]),
        ("n9", "n9", ("", True), "a learner is starting"),
    ],
)
def test_a_removed_member_that_rejoins_evicts_only_its_old_self_or_a_never_started_learner(
    name, host, learner, outcome
):
    seen, planner = members("1 2 3-"), MembershipPlanner(Policy())
    if learner:
        seen.append(
            MemberHealth(4, learner[0], ("http://n4:1",), voter=False, connected=learner[1])
        )
    planner.next_change(seen, 0.0)
    removed = BootstrapMember(name, (f"http://{host}:1",))
    if isinstance(outcome, list):
        assert planner.plan_removals(seen, removed, 60.0, was_removed=True) == outcome
    else:
        with pytest.raises(JoinRefused, match=outcome):
            planner.plan_removals(seen, removed, 60.0, was_removed=True)
