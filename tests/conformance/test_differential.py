"""The same random requests to pykvd and to a real etcd: every answer must be the same.

`PYKVD_CONFORMANCE_SEED` replays a run, `PYKVD_CONFORMANCE_N` sets the number of steps.
"""

import random
from collections.abc import Callable

import pytest

from tests.conformance.auth_requests import auth_episode
from tests.conformance.duel import explain, fresh_duel
from tests.conformance.episodes import EPISODE, SEED, STEPS
from tests.conformance.generate import unary_episode
from tests.conformance.steps import Reset, Step
from tests.conformance.watch_requests import watch_episode
from tests.harness import Kind

#: Of each long test, so that none fills a part of `make long`.
PARTS = 10
#: The time limit grows with the steps: one of a watch takes up to 70 ms on a slow machine.
LIMIT_S = max(600, STEPS // 5)

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(LIMIT_S)]

Generate = Callable[[random.Random, int], list[Step]]


def run(reference: Kind, subject: Kind, generate: Generate, total: int, part: int = 0) -> None:
    """Episodes of `generate` until `total` steps: the first on fresh servers, the rest on reset."""
    print(f"PYKVD_CONFORMANCE_SEED={SEED} PYKVD_CONFORMANCE_N={STEPS}")
    episodes = -(-total // EPISODE)
    with fresh_duel(reference, subject) as duel:
        for number in range(part * episodes, (part + 1) * episodes):
            steps = generate(random.Random(f"{SEED}/{number}"), min(EPISODE, total))
            if number % episodes:
                steps = [Reset(), *steps]
            found = duel.play(steps)
            if found is not None:
                why = explain(reference, subject, steps, found)
                pytest.fail(f"seed {SEED}, episode {number}: {why}", pytrace=False)


def test_random_unary_requests_get_the_same_responses_as_from_etcd(
    reference_kind: Kind, subject_kind: Kind
) -> None:
    run(reference_kind, subject_kind, unary_episode, STEPS or 2000)


def test_random_watch_streams_get_the_same_responses_as_from_etcd(
    reference_kind: Kind, subject_kind: Kind
) -> None:
    run(reference_kind, subject_kind, watch_episode, (STEPS or 2000) // 5)


def test_random_requests_under_auth_get_the_same_responses_as_from_etcd(
    reference_kind: Kind, subject_kind: Kind
) -> None:
    run(reference_kind, subject_kind, auth_episode, (STEPS or 2000) // 8)


@pytest.mark.long
@pytest.mark.parametrize("block", range(PARTS))
def test_many_random_unary_requests_get_the_same_responses_as_from_etcd(
    reference_kind: Kind, subject_kind: Kind, block: int
) -> None:
    run(reference_kind, subject_kind, unary_episode, (STEPS or 50_000) // PARTS or 1, block)


@pytest.mark.long
@pytest.mark.parametrize("block", range(PARTS))
def test_many_random_watch_streams_get_the_same_responses_as_from_etcd(
    reference_kind: Kind, subject_kind: Kind, block: int
) -> None:
    run(reference_kind, subject_kind, watch_episode, (STEPS or 10_000) // PARTS or 1, block)


@pytest.mark.long
@pytest.mark.parametrize("block", range(PARTS))
def test_many_random_requests_under_auth_get_the_same_responses_as_from_etcd(
    reference_kind: Kind, subject_kind: Kind, block: int
) -> None:
    run(reference_kind, subject_kind, auth_episode, (STEPS or 20_000) // PARTS or 1, block)
