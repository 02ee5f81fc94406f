"""The log lines about a cluster: what they say, and how seldom they repeat."""

import logging

import pytest

from pykvd.cluster.node.event_log import EventLog
from pykvd.common.logs.repeats import Repeats
from pykvd.store.membership import Action, Member, MemberChange, Membership

MEMBERS = [Member(each, f"n{each}", (f"http://n{each}:2380",)) for each in (0xA, 0xB)]


@pytest.fixture
def told(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    caplog.set_level(logging.INFO, logger="pykvd")
    return caplog


def messages(told: pytest.LogCaptureFixture) -> list[str]:
    return [record.msg.text for record in told.records]


def event_log_at(now: list[float]) -> tuple[EventLog, Membership]:
    membership = Membership(lambda *_: None, max_learners=1)
    for member in MEMBERS:
        membership.members[member.id] = member
    return EventLog(0xA, membership, {}, lambda: now[0], lambda: 0), membership


def test_added_promoted_and_removed_members_are_logged_by_name_or_url(
    told: pytest.LogCaptureFixture,
) -> None:
    event_log, membership = event_log_at([0.0])
    learner = Member(0xC, "", ("http://n12:2380",), is_learner=True)
    for action, member in (
        (Action.ADD, learner),
        (Action.PROMOTE, learner),
        (Action.REMOVE, MEMBERS[1]),
    ):
        event_log.poll(0, 0, 0, None)
        change = MemberChange(action, member, 0, 0)
        membership.apply(change)
        event_log.membership_changed(change)
    assert messages(told) == [
        "added member http://n12:2380 (c)",
        "promoted member http://n12:2380 (c)",
        "removed member n11 (b)",
    ]
    assert [each.msg.fields["votes"] for each in told.records] == [False, True, False]
    assert [line.text for line in event_log.lines] == messages(told)


def test_a_replacement_member_is_logged_with_the_name_of_the_removed_member(
    told: pytest.LogCaptureFixture,
) -> None:
    event_log, membership = event_log_at([0.0])
    event_log.poll(0, 0, 0, None)
    again = Member(0xD, "", MEMBERS[1].peer_urls, is_learner=True)
    for action, member in ((Action.REMOVE, MEMBERS[1]), (Action.ADD, again)):
        change = MemberChange(action, member, 0, 0)
        membership.apply(change)
        event_log.membership_changed(change)
    assert messages(told) == ["removed member n11 (b)", "added member n11 (d)"]


def test_catch_up_progress_is_logged_at_growing_intervals(told: pytest.LogCaptureFixture) -> None:
    now = [0.0]
    event_log, _ = event_log_at(now)
    event_log.highest_commit = 100_000
    for second in range(3600):
        now[0] = float(second)
        event_log.poll(0xA, second, 50_000, None)
    lines = messages(told)
    assert lines[:2] == [
        "catching up: 0 of 100000 entries applied",
        "catching up: 2 of 100000 entries applied",
    ]
    # Doubled up to ten minutes.
    assert len(lines) == 14
    event_log.poll(0xA, 100_000, 100_000, None)
    event_log.poll(0xA, 100_000, 100_000, None)
    assert messages(told)[14:] == ["caught up: 100000 entries applied"]


def test_a_repeated_log_line_is_written_at_exponentially_growing_intervals() -> None:
    repeats = Repeats()
    assert [n for n in range(1, 1001) if repeats.wants("again")] == [2**n for n in range(10)]
    assert repeats.wants("another")
