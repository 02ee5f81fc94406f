"""What a client may expect on bad links, as docs/guarantees.md says it in words.

If one path stays good, or all paths are at worst slow or stall briefly, then no lease or term is
lost, few calls fail, and no watch lags for long.
"""

from math import inf
from typing import NamedTuple

#: Calls that may fail for each faulty path, besides one for each of its episodes.
FAILURES_PER_PATH = 2
#: Seconds by which a watch may lag. Keepalive finds a dead link in about 16.
LONGEST_LAG = 22


class Outcome(NamedTuple):
    """How one release fared in one run of a history."""

    #: Whether the lease or term was lost, or the workload ended with an error.
    is_lost: bool = False
    failed_calls: int = 0
    #: The greatest age of a watch's newest event, in seconds.
    lag: float = 0
    connections: int = 0
    timeline: tuple[str, ...] = ()

    def __str__(self):
        words = []
        if self.is_lost:
            words.append("LOST")
        if self.failed_calls:
            words.append(f"{self.failed_calls} failed")
        if self.lag:
            words.append(f"lag {self.lag:.0f} s")
        return " ".join(words) or "ok"


def is_covered(history):
    """Whether the contract applies: one path is always good, or all are at worst sluggish."""
    job = history.job
    paths = history.paths.values()
    ttl = job.get("ttl", 15)
    grace = job.get("grace", 0)
    timeout = job.get("timeout", inf)
    # A plain client changes its proxy only after an error. A proxy that gave up soon enough for
    # shorter leases would lose them on a path that merely stalls.
    if history.proxies == 2 and job["client"] == "plain" and ttl < 10:
        return False
    # Behind a balancer, each faulty path may cost a dial before the good one has its turn.
    faulty = [path for path in paths if _is_faulty(path)]
    dials = max(len(faulty), 1) if "balancer" in history.sites else 1
    round_trip_limit = min((ttl - grace) / 10 / dials, timeout / 2)
    if any(_is_good(path, round_trip_limit) for path in paths):
        return True
    # A renewal is due when two thirds of the TTL are left, of which `lead` keeps its grace.
    slack = min(ttl / 3, ttl * 2 / 3 - grace, timeout)
    return all(_is_sluggish(path, 0.9 * slack) for path in paths)


def breaks_contract(history, outcome):
    """Whether a lease or term is lost, too many calls fail, or a watch lags for too long."""
    # A path that is only slow may cost the call that has to dial it.
    allowed = sum(len(path) for path in history.paths.values())
    allowed += sum(FAILURES_PER_PATH for path in history.paths.values() if _is_faulty(path))
    is_bad = outcome.is_lost or outcome.failed_calls > allowed or outcome.lag > LONGEST_LAG
    return is_bad and is_covered(history)


def is_worse(outcome, earlier):
    """Whether an earlier release keeps a lease that is lost, or fails clearly fewer calls."""
    if outcome.is_lost and not earlier.is_lost:
        return True
    return outcome.failed_calls >= 1.5 * earlier.failed_calls + 3


def _is_faulty(path):
    return any(each.state != "slow" for each in path)


def _is_good(path, round_trip_limit):
    return not _is_faulty(path) and all(each.round_trip < round_trip_limit for each in path)


def _is_sluggish(path, delay_limit):
    stall = max((each.end - each.start for each in path if each.state == "stall"), default=0)
    round_trip = max((each.round_trip for each in path), default=0)
    stays_open = all(each.state in ("slow", "stall", "draining") for each in path)
    return stays_open and stall + round_trip < delay_limit
