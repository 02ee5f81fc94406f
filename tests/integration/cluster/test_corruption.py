"""Members whose data differ are found and named, whatever their role and whatever the cause."""

from __future__ import annotations

import urllib.request
from typing import TYPE_CHECKING

import pytest

from pykvd.pb import rpc_pb2
from tests.harness import Failure, wait_until
from tests.harness.damage import change_in_place, forge_stopped, store_file
from tests.harness.methods import ALARM, PUT, RANGE, STATUS
from tests.integration.cluster.cluster import QUICK, clustered
from tests.integration.cluster.requests import add, get, put, remove, when_connected
from tests.integration.cluster.values import SECRET, write

if TYPE_CHECKING:
    from tests.integration.cluster.cluster import Member

CORRUPT = Failure("DATA_LOSS", "etcdserver: corrupt cluster")
NO_KEYS = Failure("UNAVAILABLE", "pykvd: the data of this member are corrupt")


def forge_value(member: Member) -> None:
    """Change one stored value of a member that does not run, and its checksum with it."""
    forge_stopped(member.data, SECRET, SECRET.upper())


def alarms(member: Member) -> list[tuple[int, int]]:
    """All alarms as (member, type)."""
    return [(alarm.memberID, alarm.alarm) for alarm in member.call(ALARM).alarms]


def lift(through: Member, member_id: int) -> None:
    """Disarm the alarm."""
    request = rpc_pb2.AlarmRequest(
        action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=member_id, alarm=rpc_pb2.CORRUPT
    )
    through.call(ALARM, request)


def stopped(member: Member) -> Member:
    """End a member so that all it knows is in its file."""
    member.stop()
    return member


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_value_corrupted_on_one_members_disk_raises_a_corrupt_alarm_for_that_member(
    role: str,
) -> None:
    with clustered() as cluster:
        cluster.start()
        cluster.leader()
        write(cluster)
        victim = cluster.leader() if role == "leader" else cluster.followers()[0]
        other = next(each for each in cluster if each is not victim)
        change_in_place(store_file(victim.data), SECRET, b"T")
        wait_until(lambda: cluster.leader() is not victim, "a sound member to lead")
        accused = [(victim.id, rpc_pb2.CORRUPT)]
        for member in cluster:
            wait_until(lambda: alarms(member) == accused, f"{member.name} to be alarmed")  # noqa: B023
        assert other.ask(PUT, rpc_pb2.PutRequest(key=b"k")) == CORRUPT
        assert get(other, b"secret") == SECRET
        assert victim.ask(RANGE, rpc_pb2.RangeRequest(key=b"k1", serializable=True)) == NO_KEYS
        errors = list(other.call(STATUS).errors)
        assert errors == [f"memberID:{victim.id} alarm:CORRUPT "]
        wait_until(lambda: f"member remove {victim.id:x}" in victim.messages(), "the advice")


def test_a_corrupt_member_that_is_wiped_and_added_again_has_the_right_data() -> None:
    with clustered() as cluster:
        cluster.start()
        cluster.leader()
        write(cluster)
        victim = stopped(cluster["n3"])
        forge_value(victim)
        cluster.start()
        accused = [(victim.id, rpc_pb2.CORRUPT)]
        wait_until(lambda: alarms(cluster["n1"]) == accused, "an alarm")
        wait_until(lambda: alarms(victim) == accused, "the member to know of it")
        assert victim.ask(RANGE, rpc_pb2.RangeRequest(key=b"secret")) == NO_KEYS
        victim_id = victim.id
        victim.kill()
        assert when_connected(lambda: remove(cluster["n1"], victim_id)) is None
        victim.wipe()
        added = when_connected(lambda: add(cluster["n1"], [victim.peer_url]))
        assert not isinstance(added, Failure)
        victim.state = "existing"
        victim.start()
        lift(cluster["n2"], victim_id)
        put(cluster["n1"], b"after", b"v")
        wait_until(lambda: get(victim, b"secret", serializable=True) == SECRET, "the right value")
        cluster.wait_equal()
        # Several rounds of comparisons accuse no member any more.
        with urllib.request.urlopen(f"{cluster.leader().url}/metrics") as reply:
            rounds = equal_slices(reply.read().decode())

        def compared() -> bool:
            with urllib.request.urlopen(f"{cluster.leader().url}/metrics") as reply:
                return equal_slices(reply.read().decode()) > rounds + 1

        wait_until(compared, "more comparisons")
        assert alarms(cluster["n1"]) == []


def equal_slices(metrics: str) -> float:
    """How many comparisons of slices went well."""
    name = 'pykvd_consistency_checks_total{check="slice",outcome="equal"} '
    return float(metrics.partition(name)[2].partition("\n")[0])


def test_the_initial_corrupt_check_stops_a_member_whose_data_differs_from_its_peers() -> None:
    """InitialCorruptCheck: the member itself refuses, before it serves or votes."""
    gate = "--feature-gates=InitialCorruptCheck=true"
    with clustered(flags=(*QUICK, gate)) as cluster:
        cluster.start()
        cluster.leader()
        write(cluster)
        victim = stopped(cluster["n3"])
        cluster["n3"].start()
        assert "initial corruption checking passed; no corruption" in victim.messages()
        victim_id = victim.id
        stopped(victim)
        forge_value(victim)
        victim.spawn()
        assert victim.wait_exit() == 1
        assert "found data inconsistency with peers" in victim.messages()
        # The leader's own comparison may reach the victim during its start, and rightly blame it.
        assert alarms(cluster["n1"]) in ([], [(victim_id, rpc_pb2.CORRUPT)])
