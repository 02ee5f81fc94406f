"""`make links` fails for a regression that every run shows, and for nothing else."""

from math import inf

import pytest

from tests.links.contract import Outcome, breaks_contract, is_covered
from tests.links.histories import Episode, History
from tests.links.verdicts import CONTRACT, Verdict

KEPT = Outcome()
LOST = Outcome(is_lost=True)
BLACK_HOLE = [Episode("black hole", 3)]


def history_with(*paths):
    """A client with three endpoints keeps a lease of 15 s alive."""
    history = History(0, 0)
    history.proxies = 0
    history.sites = ["three"]
    history.job = {"client": "blocking", "work": "lease", "ttl": 15}
    history.paths = dict(enumerate(paths))
    return history


def judged(last, checkout):
    verdict = Verdict(history_with(BLACK_HOLE, [], []), ["last", "checkout"])
    while verdict.needs_another_run:
        turn = len(verdict.runs)
        verdict.runs.append({"last": last[turn], "checkout": checkout[turn]})
    return verdict


@pytest.mark.parametrize(
    ("last", "checkout", "runs", "is_regression"),
    [
        ([KEPT] * 3, [LOST] * 3, 3, True),
        ([KEPT] * 3, [KEPT] * 3, 1, False),
        ([KEPT] * 3, [LOST, KEPT, LOST], 2, False),
        ([KEPT] * 3, [LOST, LOST, KEPT], 3, False),
        ([KEPT, LOST, KEPT], [LOST] * 3, 3, False),
        ([LOST] * 3, [LOST] * 3, 3, False),
        ([LOST] * 3, [KEPT] * 3, 3, False),
    ],
)
def test_a_regression_needs_three_runs_in_which_only_the_last_release_keeps_the_contract(
    last, checkout, runs, is_regression
):
    verdict = judged(last, checkout)
    assert len(verdict.runs) == runs
    assert verdict.is_regression == is_regression


def test_a_history_that_both_break_is_still_a_shortfall():
    assert judged([LOST] * 3, [LOST] * 3).shortfalls("checkout") == [CONTRACT]


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ([BLACK_HOLE, BLACK_HOLE, [Episode("slow", 1, inf, 1.4)]], True),
        ([BLACK_HOLE, BLACK_HOLE, [Episode("slow", 1, inf, 1.6)]], False),
        ([[Episode("stall", 1, 5)]] * 3, True),
        ([[Episode("stall", 1, 6)]] * 3, False),
    ],
)
def test_the_contract_needs_one_good_path_or_only_brief_stalls(paths, expected):
    history = history_with(*paths)
    assert is_covered(history) == expected
    assert breaks_contract(history, LOST) == expected


@pytest.mark.parametrize(
    ("allowed", "too_much"),
    [(Outcome(failed_calls=3), Outcome(failed_calls=4)), (Outcome(lag=22), Outcome(lag=23))],
)
def test_a_dead_path_may_cost_three_calls_and_22_seconds_of_a_watch(allowed, too_much):
    history = history_with(BLACK_HOLE, [], [])
    assert not breaks_contract(history, allowed)
    assert breaks_contract(history, too_much)


def test_the_contract_covers_most_of_the_random_histories():
    assert sum(is_covered(History(1, number)) for number in range(400)) > 300
