"""What has lived a while and ended is freed without the collector.

Having survived the young collections, its cycles would wait weeks for a full one.
"""

import time
from collections import Counter
from contextlib import ExitStack
from functools import partial

import pytest

from tests.integration.retention import lifetimes as of
from tests.integration.retention.census import cycles, instances
from tests.integration.retention.sites import ON_ASYNCIO, Daemon, Proxied, Served, Workers

CONNECTIONS = [of.grpc_connections, of.short_connections, of.clients]
PROTOCOLS = [*CONNECTIONS, of.http_connections, of.tls_connections]
JOBS = [of.snapshots, of.defragmentations, of.archives]
SITES = {
    "member": (Served, [*PROTOCOLS, *JOBS]),
    "plain-loop": (partial(Served, kind=ON_ASYNCIO), PROTOCOLS),
    "cluster": (partial(Served, size=3), [of.leaderships, of.partitions, of.peers]),
    "archive": (Served, [of.archive_outages]),
    "daemon": (Daemon, [of.clients, *JOBS]),
    "workers": (Workers, [*PROTOCOLS, of.snapshots]),
    "lost-workers": (partial(Workers, examined=False), [of.lost_workers]),
    "grpc-proxy": (
        partial(Proxied, command="grpc-proxy"),
        [*CONNECTIONS, of.snapshots, of.lost_members],
    ),
    "gateway": (
        partial(Proxied, command="gateway", flags=["--retry-delay=100ms"]),
        [*CONNECTIONS, of.lost_members],
    ),
}
TIMES = 3
PATIENCE_S = 20
#: What processes remember on purpose.
REMEMBERED = (
    # Up to a number or an age:
    *(".StatisticsSample", ".UsageSample", ".Load", ".LeaderChange"),
    *(".EventLine", ".SlowRequest", ".CompactionHash"),
    *(".TableChange", ".Lease", ".Entry", ".RequestHead", ".link.Head"),
    # What the archive held when the member last led:
    *(".names.Name", ".names.Timeline", ".timeline.Archived"),
    # The last report of each member that there has been:
    *(".MemberState", ".Member"),
)


def piled_up(before, after):
    """Our classes that have gained an object each time."""
    return [
        f"{count} more of {name}"
        for name, count in (Counter(after) - Counter(before)).items()
        if count >= TIMES
        and name.startswith(("pykvd.", "_asyncio."))
        and not name.endswith(REMEMBERED)
    ]


def left_behind(site, lifetimes):
    call, before = site.probes.call, {}
    for live in lifetimes:
        live(site)  # the first time imports modules, and starts what then stays
    site.wait_for_reports()
    for pid in site.pids:
        call(pid, cycles)
        before[pid] = call(pid, instances)
    for live in lifetimes * TIMES:
        live(site)
    deadline = time.monotonic() + PATIENCE_S
    while True:
        more = [it for pid in site.pids for it in piled_up(before[pid], call(pid, instances))]
        found = [it for pid in site.pids for it in call(pid, cycles)]
        if found or not more or time.monotonic() > deadline:
            return sorted(set(found or more))
        time.sleep(0.5)


@pytest.mark.in_ci("member")
@pytest.mark.parametrize("name", SITES)
def test_ended_connections_streams_and_jobs_are_freed_by_reference_counting_alone(name):
    start, lifetimes = SITES[name]
    with ExitStack() as stack:
        found = left_behind(start(stack), lifetimes)
    assert not found, "\n".join(["", *found])
