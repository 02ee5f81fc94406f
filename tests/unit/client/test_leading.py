"""When a term ends whose lease is not renewed, on virtual time."""

from threading import Event
from types import SimpleNamespace

import pytest

from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.locks.leading import Leadership
from pykvd.client.recipes.session import Session
from tests.unit.client.plans import Clock, play


@pytest.mark.parametrize(
    ("grace", "renewed_for", "ends_after"), [(None, 0, 9), (5, 0, 7), (None, 20, 17)]
)
def test_an_elected_leader_steps_down_a_grace_period_before_its_unrenewed_lease_can_expire(
    grace, renewed_for, ends_after
):
    clock = Clock()
    session = Session(Engine(Pool("a"), clock=clock), 12, None, None)
    asked = session.ttl_counts_from = clock.now
    clock.now += 2  # the answer to the grant took that long
    lease = SimpleNamespace(id=1, ttl=12, inherited=False, lost=Event())
    lease.let_go = lease.lost.set
    leadership = Leadership("job", "", session, grace, lambda _: asked + renewed_for)
    play(leadership.watch_time(lease), pytest.fail, clock)
    assert (lease.lost.is_set(), clock.now - asked) == (True, ends_after)
