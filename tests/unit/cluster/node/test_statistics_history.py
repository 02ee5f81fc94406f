"""The samples of a member's last hour."""

from types import SimpleNamespace

from pykvd.cluster.node.observation.statistics_history import STEP_S, StatisticsHistory
from pykvd.common.timer_coalescing import on_beat


def test_member_statistics_are_sampled_once_per_interval_without_drift() -> None:
    history = StatisticsHistory(SimpleNamespace(request_seconds={}), int, int)
    now = 0.0
    while now < 100 * STEP_S:
        history.sample(now)
        now += on_beat(now, 1.0)
    assert len(history.samples) in {100, 101}
