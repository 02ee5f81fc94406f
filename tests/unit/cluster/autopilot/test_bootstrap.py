"""However ballots race, are lost or cut short, at most one set of founders is chosen."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.cluster.autopilot.bootstrap import (
    AcceptorState,
    Ballot,
    BootstrapMember,
    Vote,
    electorate,
    to_propose,
)
from tests.harness.models import model_settings

if TYPE_CHECKING:
    from collections.abc import Sequence

#: What an attempt does: who proposes, whose promises and whose acceptances get through.
Attempt = tuple[int, set[int], set[int]]


def people(count: int) -> list[BootstrapMember]:
    return [BootstrapMember(f"n{number}", (f"http://n{number}:2380",)) for number in range(count)]


def chosen_in(
    expected: int, attempts: Sequence[Attempt], count: int
) -> set[tuple[BootstrapMember, ...]]:
    """All founders that any attempt saw accepted by a quorum; each is run in two halves.

    The second half of an attempt comes after the first half of the next one: ballots overlap.
    """
    members = people(count)
    memory = dict.fromkeys(members, AcceptorState())
    chosen: set[tuple[BootstrapMember, ...]] = set()
    open_attempt: tuple[Ballot, tuple[BootstrapMember, ...], set[int]] | None = None

    def finish() -> None:
        if open_attempt is None:
            return
        ballot, initial_members, reached = open_attempt
        accepted = 0
        for index in reached:
            if after := memory[members[index]].accept(ballot, initial_members):
                memory[members[index]] = AcceptorState.decode(after.encode())
                accepted += 1
        if accepted >= expected:
            chosen.add(initial_members)

    for number, (proposer, asked, reached) in enumerate(attempts, 1):
        ballot = Ballot((number + 1) // 2, members[proposer].name)
        promises: dict[BootstrapMember, Vote] = {}
        for index in asked:
            if after := memory[members[index]].promise(ballot):
                memory[members[index]] = after
                promises[members[index]] = after.vote
        initial_members = to_propose(expected, promises)
        finish()
        open_attempt = (ballot, initial_members, reached) if initial_members else None
    finish()
    return chosen


@model_settings(max_examples=300)
@given(st.data())
def test_concurrent_cluster_bootstrap_ballots_agree_on_at_most_one_set_of_initial_members(
    data: st.DataObject,
) -> None:
    expected = data.draw(st.integers(1, 3))
    count = electorate(expected)
    some = st.sets(st.integers(0, count - 1))
    attempts = data.draw(st.lists(st.tuples(st.integers(0, count - 1), some, some), max_size=12))
    chosen = chosen_in(expected, attempts, count)
    assert len(chosen) <= 1
    assert all(len(initial_members) == expected for initial_members in chosen)


def test_allowing_one_more_bootstrap_voter_than_the_limit_could_found_two_clusters() -> None:
    """Why the electorate is bounded: the check above can fail."""
    attempts: list[Attempt] = [(0, {0, 1}, {0, 1}), (2, {2, 3}, {2, 3})]
    assert len(chosen_in(2, attempts, electorate(2) + 1)) == 2


def test_one_ballot_founds_the_cluster_if_all_members_respond() -> None:
    everyone = {0, 1, 2}
    assert chosen_in(3, [(0, everyone, everyone)], 3) == {tuple(people(3))}


def test_a_bootstrap_paxos_acceptor_refuses_to_promise_the_same_ballot_twice() -> None:
    """A proposer that has restarted may use it again, for other members."""
    ballot = Ballot(1, "n0")
    assert AcceptorState().promise(ballot).promise(ballot) is None


@pytest.mark.parametrize("data", [b"", b"{}", b"[1]", b'[[1,"a"],null]'])
def test_decoding_a_damaged_bootstrap_paxos_acceptor_state_raises_value_error(data: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - whatever it says
        AcceptorState.decode(data)
