"""The rules of docs/adr/0018-fast-elections.md, as stories of member 1.

A line is an event, and after `>` all that the member then sends for an election, and to whom.
"""

import pytest

from pykvd.raft import Link
from pykvd.raft import MessageKind as Kind
from pykvd.raft.message import CAMPAIGN_POLL
from tests.unit.raft.subject import Subject, change, following, leading, receivers

FIVE = {"voters": (1, 2, 3, 4, 5)}
#: Unless a line says otherwise, the others have the same log and priority.
REQUEST = {"kind": Kind.PRE_VOTE, "term": 3, "index": 2, "log_term": 2}
MESSAGES = {
    "heartbeat": {"kind": Kind.HEARTBEAT, "hint": 1},
    "pre-vote": REQUEST,
    "poll": REQUEST | {"context": CAMPAIGN_POLL, "hint": 1},
    "offer": REQUEST | {"context": CAMPAIGN_POLL, "hint": 1, "reject": True},
    "grant": {"kind": Kind.PRE_VOTE_RESPONSE, "term": 3},
    "refusal": {"kind": Kind.PRE_VOTE_RESPONSE, "term": 3, "reject": True},
}


def name_of(message):
    if message.context == CAMPAIGN_POLL:
        return "offer" if message.reject else "poll"
    if message.kind is Kind.PRE_VOTE_RESPONSE:
        return "refusal" if message.reject else "grant"
    return {Kind.PRE_VOTE: "pre-vote", Kind.VOTE: "campaign"}.get(message.kind)


def happen(member, event, number, *options):
    if event == "ticks":
        return member.ticks(int(number))
    if event in MESSAGES:
        fields = {name: int(value) for name, value in (each.split("=") for each in options)}
        return member.hears(sender=int(number), **MESSAGES[event] | fields)
    return member.link(int(number), Link(event))


def play(member, story):
    for line in story:
        event, _, expected = line.partition(" > ")
        sent = {}
        for message in filter(name_of, happen(member, *event.split())):
            sent.setdefault(name_of(message), set()).add(str(message.to))
        told = ", ".join(" ".join([name, *sorted(to)]) for name, to in sent.items())
        assert told == expected, line


def connected(*entries, priority=1, may_campaign=True, **settings):
    """A follower of member 2 with links to all voters."""
    member = following(*entries, **{"fast_elections": True} | settings)
    member.node.set_priority(priority)
    member.node.allow_campaigns(allowed=may_campaign)
    play(member, [f"up {each}" for each in member.node.status().conf_state.voters if each != 1])
    return member


KILLED = "refused 2 > poll 3"
WON = "grant 3 > campaign 2 3"
WITH_A_LEADER = {
    # Evidence
    "the leader refuses connections": ({}, [KILLED, WON]),
    "a follower does": ({}, ["refused 3", "up 3"]),
    "a shared proxy does": ({}, ["refused 3", "refused 2", "up 3", "ticks 9"]),
    "the leader's connection ends": ({}, ["down 2", "ticks 2", "ticks 1 > poll 3"]),
    "the leader asks for pre-votes": ({}, ["grant 2", "pre-vote 2 > poll 2 3, grant 2"]),
    "the leader is silent": ({"delay": 0}, ["ticks 10", "ticks 1 > poll 2 3", WON]),
    "another member notices the silence first": (
        {},
        ["ticks 9", "poll 3", "ticks 1", "poll 3 > poll 2 3"],
    ),
    "a leader without fast elections takes the random timeout": (
        {},
        [
            "heartbeat 2 hint=0",
            "refused 2",
            "ticks 18",
            "poll 3 > grant 3",
            "ticks 1 > pre-vote 2 3",
        ],
    ),
    "fast elections are off": ({"fast_elections": False}, ["refused 2", "pre-vote 2"]),
    # The end of a poll
    "the leader is back": ({}, [KILLED, "heartbeat 2", "grant 3"]),
    "another member has won": ({}, [KILLED, "heartbeat 3 term=3"]),
    "only a grant for the next term counts": ({}, [KILLED, "grant 3 term=4", "refusal 3"]),
    "a minority never campaigns": ({}, ["down 3", "ticks 11 > poll 2", "ticks 5 > poll 2"]),
    "a majority waits two ticks for the rest": (
        FIVE,
        [
            *("refused 2 > poll 3 4 5", "grant 3", "poll 3", "grant 4"),
            *("ticks 1 > poll 5", "ticks 1 > campaign 2 3 4 5"),
        ],
    ),
    # Ranks
    "the lowest id wins": ({}, [KILLED, "poll 3 > poll 3", WON]),
    "the priority goes before the id": ({}, [KILLED, "poll 3 hint=2 > grant 3", "grant 3"]),
    "a newer log goes before the priority": ({}, [KILLED, "poll 3 index=3 hint=0 > grant 3"]),
    "an older log loses": ({}, [KILLED, "poll 3 index=1 hint=9 > poll 3", WON]),
    "a usual pre-vote wins": ({}, [KILLED, "pre-vote 3 > grant 3", "ticks 1", "grant 3"]),
    "but not with an older log": ({}, [KILLED, "pre-vote 3 index=1 > refusal 3", WON]),
    # Members that should not lead
    "an unfit member only votes": (
        {"priority": None},
        ["refused 2 > offer 3", "poll 3 index=1", "offer 3", "grant 3", "poll 3 > grant 3"],
    ),
    "so does one that starts no elections": ({"may_campaign": False}, ["refused 2 > offer 3"]),
    "and a learner": ({"voters": (2, 3, 4)}, ["refused 2", "poll 3 > grant 3"]),
    "priority 0 leads if no other can": (
        {"priority": 0},
        ["refused 2 > offer 3", "poll 3 index=1 > poll 3", WON],
    ),
    "but not if the others are a majority": (
        {"priority": 0, **FIVE},
        ["refused 2 > offer 3 4 5", "poll 3 index=1", "poll 4 index=1", "poll 5 index=1"],
    ),
}

AFTER_A_START = {
    "a majority connects": (FIVE, ["up 2", "up 3 > poll 2 3", "grant 2", "up 4 > poll 3 4"]),
    "a poll lasts for a timeout": (
        {},
        ["up 2 > poll 2", "ticks 8 > poll 2", "ticks 1 > poll 2", "ticks 1"],
    ),
    "a term has just begun": (
        {},
        ["refusal 2", "ticks 9", "up 2", "ticks 1", "up 3 > poll 2 3"],
    ),
    "the store lacks one term": ({"term": 3}, ["up 2 > poll 2"]),
    "it lacks two, as in a crash loop": ({"term": 4}, ["up 2", "ticks 10", "up 3 > poll 2 3"]),
    "a new cluster": ({"term": 1}, ["up 2"]),
    "fast elections are off": ({"fast_elections": False}, ["up 2"]),
}


@pytest.mark.parametrize(("settings", "story"), WITH_A_LEADER.values(), ids=WITH_A_LEADER)
def test_a_follower_sends_exactly_the_expected_election_messages_in_each_scripted_scenario(
    settings, story
):
    play(connected(**settings), story)


@pytest.mark.parametrize(("settings", "story"), AFTER_A_START.values(), ids=AFTER_A_START)
def test_a_just_started_member_sends_the_expected_election_messages_in_each_scenario(
    settings, story
):
    member = Subject(**{"fast_elections": True} | settings)
    member.node.set_priority(1)
    play(member, story)


def test_a_fast_election_pre_vote_asks_for_the_next_term_without_raising_the_term():
    member = connected()
    (request,) = member.link(2, Link.REFUSED)
    assert (request.term, member.node.term, member.node.leader) == (3, 2, 2)


def test_a_fast_election_campaign_waits_until_a_committed_conf_change_is_applied():
    member = connected(change(2, 3, 4))
    member.step(Kind.HEARTBEAT, 2, commit=3, hint=1)
    play(member, ["refused 2 > offer 3", "ticks 1 > poll 3"])


def test_a_leader_sends_a_heartbeat_as_soon_as_a_member_connects():
    leader = leading(fast_elections=True)
    assert leader.link(3, Link.DOWN) == []
    assert 3 in receivers(Kind.HEARTBEAT, leader.link(3, Link.UP))
