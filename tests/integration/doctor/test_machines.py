"""Trouble with what the members run on: doctor names the cause, and forgets it when it is over."""

import os
import subprocess
from contextlib import closing, suppress

import pytest

from pykvd.doctor.samples import Samples
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.requests import put
from tests.integration.doctor.faults import Link, make_fallible
from tests.integration.doctor.visits import Doctor, page, texts
from tests.integration.http.serving import get

pytestmark = pytest.mark.long


@pytest.mark.needs_cpu
def test_doctor_reports_a_disk_with_slow_syncs_until_it_is_fast_again():
    with clustered(["n1"]) as cluster:
        (member,) = cluster
        make_fallible(member)
        cluster.start()
        doctor = Doctor(member, meanwhile=lambda: [put(member, b"key", b"v") for _ in range(4)])
        # Fast syncs of the past must not hide the slow ones.
        for _ in range(100):
            put(member, b"key", b"v")
        (member.home / "slow-disk").touch()
        finding = doctor.finds("disks", "n1 has a slow disk: p50 of log syncs was above")
        assert "faster disk" in finding["advice"]
        (member.home / "slow-disk").unlink()
        doctor.is_content("disks", "--window=3s")


def probes(member):
    metrics = Samples(get(member.endpoint, "/metrics").body.decode())
    return metrics.sums().get("etcd_network_peer_round_trip_time_seconds_count", 0)


def blames_the_cpu(said):
    return "lacks CPU" in said and "slow link" not in said


def test_doctor_blames_a_cpu_starved_members_slowness_on_cpu_and_not_on_the_network():
    with clustered(flags=()) as cluster:
        cluster.start()
        leader, starved = cluster.leader(), cluster.followers()[0]
        doctor = Doctor(leader)
        hog = subprocess.Popen(["bash", "-c", "while ((SECONDS < 120)); do :; done"])
        try:
            for pid in (hog.pid, starved.pid):
                os.sched_setaffinity(pid, {max(os.sched_getaffinity(0))})
            os.setpriority(os.PRIO_PROCESS, starved.pid, os.getpriority(os.PRIO_PROCESS, 0) + 17)
            finding = doctor.finds("cpu", f"{starved.name}.* lacks CPU")
            assert "raise its CPU limit or priority" in finding["advice"]
            # Round trips are judged from the third on.
            wait_until(lambda: probes(leader) >= 10, "round trips", pause=1)
            wait_until(lambda: blames_the_cpu(texts(doctor.examine())), "the cause", pause=1)
        finally:
            hog.terminate()
            hog.wait()
        starved.kill()
        starved.start()
        with suppress(PermissionError):  # root can also put them ahead of other tests
            for member in cluster:
                os.setpriority(os.PRIO_PROCESS, member.pid, -15)
        doctor.is_content("cpu", "--window=3s")


@pytest.mark.parametrize(
    ("fault", "value", "text"),
    [("delay", 0.45, "slow link from n1 to n3"), ("cut", True, "n1 cannot reach n3")],
)
def test_doctor_reports_a_faulty_peer_link_until_it_recovers(fault, value, text):
    with clustered(flags=()) as cluster, closing(Link(cluster["n3"].peer_port)) as link:
        far = cluster["n3"]
        far.flags += (f"--initial-advertise-peer-urls={link.url}", "--leader-priority=0")
        for member in cluster:
            member.initial_cluster = member.initial_cluster.replace(far.peer_url, link.url)
        cluster.start()
        doctor = Doctor(*cluster)
        setattr(link, fault, value)
        assert doctor.finds("links", text)["advice"].startswith("check the")
        setattr(link, fault, 0)
        doctor.is_content("links", "--window=10s")


@pytest.mark.parametrize(
    ("names", "text"),
    [
        (["n1"], "the time on n1 is (1d|23h59m) behind this machine's"),
        (["n1", "n2", "n3"], "the clock of n1 is (1d|23h59m) behind the others'"),
    ],
)
def test_doctor_reports_a_clock_that_is_a_day_behind(names, text):
    with clustered(names) as cluster:
        make_fallible(cluster["n1"])
        (cluster["n1"].home / "yesterday").touch()
        cluster.start()
        doctor = Doctor(*cluster)
        assert "set the wrong clock" in doctor.finds("clocks", text)["advice"]
        for member in cluster if len(names) > 1 else ():
            wait_until(lambda m=member: "clock of n1" in texts(page(m.url)), "the same verdict")
        (cluster["n1"].home / "yesterday").unlink()
        doctor.is_content("clocks")
