"""Counters of our client under faults: each acknowledged increment counts once, and none raises."""

import pytest

from tests.harness.models import seeds
from tests.simulation.counting import count


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", seeds(60, short=2))
def test_a_clients_counter_increments_retried_under_faults_are_each_applied_exactly_once(seed):
    count(seed)


@pytest.mark.parametrize("seed", seeds(30, short=1))
def test_a_retry_whose_deduplication_record_was_evicted_raises_and_is_not_reapplied(seed):
    assert any(count(10 * seed + offset, forgets=True) for offset in range(10))
