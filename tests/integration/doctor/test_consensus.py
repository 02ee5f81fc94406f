"""Trouble among the members: doctor names it, and is content once its advice is followed."""

import pytest

import pykvd
from tests.harness import wait_until
from tests.integration.cluster.cluster import clustered
from tests.integration.cluster.self_joining import forming, wait_voters  # noqa: F401 - a fixture
from tests.integration.doctor.faults import make_fallible
from tests.integration.doctor.visits import Doctor, page, texts


@pytest.mark.long
def test_doctor_reports_a_down_member_and_a_missing_leader_until_they_return():
    with clustered() as cluster:
        cluster.start()
        doctor = Doctor(*cluster)
        cluster["n3"].kill()
        assert doctor.finds("members", "n3 is down")["advice"].startswith("start it")
        cluster["n2"].kill()
        assert doctor.finds("leader", "^no leader")["advice"].startswith("start the missing")
        cluster.start()
        doctor.is_content("leader")


@pytest.mark.long
def test_doctor_reports_a_suspended_member_as_frozen_and_does_not_blame_the_firewall():
    with clustered() as cluster:
        cluster.start()
        asked, frozen = cluster.followers()
        doctor, said = Doctor(asked), f"{frozen.name} is frozen"
        frozen.pause()
        # At first its peers are still connected to it, later they are not.
        for pattern in (said, f"{said}.*unreachable for"):
            finding = doctor.finds("members", pattern, "--dial-timeout=2s")
            assert "resume or restart it" in finding["advice"]
            assert not any(frozen.name in each["text"] for each in firewall(doctor.last))
            wait_until(lambda: said in texts(page(asked.url)), "the member to say the same")
        frozen.resume()
        doctor.is_content("members")


def firewall(verdict):
    return [each for each in verdict["findings"] if "firewall" in each["advice"]]


@pytest.mark.long
def test_doctor_reports_members_that_formed_separate_clusters_until_they_rejoin(forming):  # noqa: F811
    one, two, three = forming
    join = one.join
    for member in forming:
        member.join, member.expected = "", 0
    forming.start()
    doctor = Doctor(*forming)
    finding = doctor.finds("clusters", "^3 different clusters")
    assert all(member.endpoint in finding["text"] for member in forming)
    assert finding["severity"] == "critical"

    for member in forming:
        member.kill()
        member.join = join
    forming.start()
    finding = Doctor(one).finds("clusters", "the --join of n1 reaches another cluster")
    assert "move their data directories away and start them again" in finding["advice"]
    for member in (two, three):
        member.kill()
        member.wipe()
    forming.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    doctor.is_content("clusters")


def test_doctor_tells_apart_two_clusters_with_the_same_cluster_id():
    with clustered(["n1"]) as first, clustered(["n1"]) as second:
        one, two = first["n1"], second["n1"]
        # IDs follow from the advertised peer URLs.
        two.initial_cluster = one.initial_cluster
        two.flags += (f"--initial-advertise-peer-urls={one.peer_url}",)
        first.start()
        second.start()
        assert (one.status().header.cluster_id, one.id) == (two.status().header.cluster_id, two.id)
        assert "Correct `--endpoints`" in Doctor(one, two).finds("clusters", "^2 diff")["advice"]
        Doctor(one).is_content("clusters")


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 4])
def test_doctor_reports_an_even_number_of_voters_and_its_advice_fixes_it(count):
    with clustered([f"n{number + 1}" for number in range(count)]) as cluster:
        cluster.start()
        finding = Doctor(*cluster).finds("voters", f"^{count} voters")
        doctor = Doctor(next(each for each in cluster if each.name not in finding["advice"]))
        doctor.follow(finding)
        doctor.is_content("voters")


@pytest.mark.long
def test_doctor_reports_repeated_elections_only_while_they_are_recent():
    with clustered() as cluster:
        cluster.start()
        for _ in range(6):
            leader = cluster.leader()
            leader.pause()
            cluster.leader()
            leader.resume()
        doctor = Doctor(*cluster)
        assert "`lost leader`" in doctor.finds("elections", r"^\d+ elections in the")["advice"]
        assert any("lost leader" in member.messages() for member in cluster)
        assert "elections in the last" in texts(page(leader.url))
        doctor.is_content("elections", "--window=1s")


@pytest.mark.long
def test_doctor_reports_a_lagging_member_and_its_hung_disk_until_it_recovers():
    with clustered() as cluster:
        sick = cluster["n3"]
        make_fallible(sick)
        sick.flags += ("--leader-priority=0",)
        # On a fast disk the event loop would sync, and hang itself.
        (sick.home / "slow-disk").touch()
        cluster.start()
        wait_until(lambda: cluster.leader() is not sick, "another leader")
        (sick.home / "hung-disk").touch()
        doctor = Doctor(cluster["n1"])
        with pykvd.Client(cluster["n1"].endpoint, timeout=60) as client:
            for _ in range(1000):
                client.put("key", "value")
        doctor.finds("lag", "n3 lags by 1")
        assert doctor.finds("disks", "disk of n3 has hung")["severity"] == "critical"
        for fault in ("slow-disk", "hung-disk"):
            (sick.home / fault).unlink()
        doctor.is_content("lag")
        # The lag ends with the log's write; that of the store may finish later.
        wait_until(lambda: "hung" not in texts(doctor.examine()), "both writes to finish")
