"""Windows of metrics: how much a member's counters have risen over a recent span of time.

Each member keeps a sample of its counters from every 5 s in memory, and a window begins at one of
those samples. So it is up to 5 s longer than asked for, and begins no earlier than the member's
start.
"""

from collections.abc import Sequence
from typing import NamedTuple

from pykvd.doctor.samples import Samples

#: By default the doctor judges the metrics of the last this many seconds, as most alert rules do.
WINDOW_S = 300.0
#: Elections are rare, so the doctor counts them over a period this many times as long as for other
#: metrics.
ELECTION_WINDOWS = 3
#: The shortest period, in seconds, over which the doctor measures metrics; it shows what goes on
#: now.
NOW_S = 3.0
#: The counters and histograms of which members keep snapshots, so that the doctor can see their
#: increase.
COUNTED = frozenset(
    {
        "etcd_disk_backend_commit_duration_seconds",
        "etcd_disk_wal_fsync_duration_seconds",
        "etcd_network_peer_round_trip_time_seconds",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_failed_total",
        "etcd_server_slow_apply_total",
        "grpc_server_handled_total",
        "pykvd_leader_handovers_seen_total",
        "pykvd_log_dropped_lines_total",
        "pykvd_loop_cpu_seconds_total",
        "pykvd_loop_cpu_wait_seconds_total",
        "pykvd_loop_lag_seconds",
        "pykvd_prefix_quota_exceeded_total",
    }
)

Snapshots = Sequence[tuple[float, str]]
"""The texts of a member's metrics, each with its age in seconds; one has the age 0."""


class Window(NamedTuple):
    """The increase of counters and histograms in the last `seconds`."""

    seconds: float
    counted: Samples

    def total(self, metric: str) -> float:
        """The increase of a counter, over all its labels."""
        return sum(value for _, value in self.counted.each(metric))

    def rate(self, metric: str) -> float:
        """The increase of a counter per second, over all its labels."""
        return self.total(metric) / max(self.seconds, NOW_S)


def lengths(window_s: float) -> list[float]:
    """The periods, in seconds and ascending, over which the checks measure the metrics' increase.

    Trouble that has just begun is lost in the average of a long window, so there are shorter ones.
    """
    now = min(NOW_S, window_s)
    return [now, max(now, window_s / 10), window_s, ELECTION_WINDOWS * window_s]


def windows_of(snapshots: Snapshots) -> list[Window]:
    """The metrics' increase from each earlier snapshot to the newest, shortest period first."""
    parsed = [(age, Samples(text)) for age, text in sorted(snapshots)]
    return [Window(age, parsed[0][1].since(earlier)) for age, earlier in parsed[1:]]
