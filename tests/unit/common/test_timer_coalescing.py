"""Timers that fire together."""

import random

import pytest

from pykvd.common.timer_coalescing import on_beat


@pytest.mark.parametrize("seconds", [0.02, 0.1, 0.25, 0.3, 0.5, 1.0, 300.0])
def test_a_coalesced_delay_is_never_longer_and_at_most_a_tenth_shorter(seconds: float) -> None:
    for millisecond in range(1000):
        assert 0.9 * seconds <= on_beat(86_400 + millisecond / 1000, seconds) <= seconds


def test_coalesced_timers_share_about_four_wake_ups_per_second() -> None:
    rng, wake_ups = random.Random(0), set()
    for seconds in (0.25, 0.25, 0.5, 0.5, 1.0, 1.0, 1.0, 2.0):
        now = rng.random()
        while now < 110:
            now += on_beat(now, seconds)
            if 10 <= now < 110:
                wake_ups.add(round(now, 3))
            now += rng.uniform(0, 0.02)  # it fires late, or works
    assert len(wake_ups) <= 402
