"""Members that come back with other data, with none, or without their majority."""

from __future__ import annotations

import shutil
import socket
import threading
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import TYPE_CHECKING

import pytest

from pykvd.pb import rpc_pb2
from tests.harness import Client, Failure, free_port, wait_until
from tests.harness.damage import change_in_place, damage, store_file
from tests.harness.methods import ALARM, COMPACT, PUT, RANGE
from tests.harness.models import new_seed
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.self_joining import by_name, forming, wait_voters  # noqa: F401
from tests.integration.http.serving import get as fetch

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.integration.cluster.cluster import Cluster, Member

NAMES = ["n1", "n2", "n3"]


@pytest.fixture
def formed(forming: Cluster) -> Cluster:  # noqa: F811
    """Three running members with --join and --on-damage=rejoin, and a key."""
    for member in forming:
        member.expected = 3
        member.flags = (*member.flags, "--on-damage=rejoin")
    forming.start()
    put(forming["n1"], b"key", b"the right value")
    return forming


def wait_replaced(cluster: Cluster, member: Member, old_id: int) -> None:
    wait_until(lambda: "set the data of this member aside" in member.log_text(), "a new start")

    def replaced() -> bool:
        status = member.status()
        return not (
            isinstance(status, Failure) or status.isLearner or status.header.member_id == old_id
        )

    wait_until(replaced, "the member to vote again", pause=0.1)
    wait_voters(cluster, NAMES)
    assert get(member, b"key") == b"the right value"
    request = rpc_pb2.PutRequest(key=b"other")
    wait_until(lambda: not isinstance(member.ask(PUT, request), Failure), "writes to work")


def test_a_member_whose_disk_was_rolled_back_rejoins_under_a_new_id(formed: Cluster) -> None:
    def rolled_back(member: Member) -> bool:
        """Only a leader that knows of the lost entries notices; another one sends them again."""
        shutil.copytree(member.data, member.home / "old")
        member.start()
        for _ in range(5):
            put(member, b"later", b"")
        member.kill()
        member.wipe()
        (member.home / "old").rename(member.data)
        member.start()
        return "does not fit" in member.log_text()

    for _ in range(5):
        member = formed.followers()[0]
        old_id = member.id
        member.kill()
        if rolled_back(member):
            break
    wait_replaced(formed, member, old_id)


@contextmanager
def steady_writes(member: Member) -> Iterator[None]:
    """Write through a member during the block; none of it may be refused for an alarm."""
    done, refusals = threading.Event(), set()

    def write() -> None:
        with Client(member.endpoint) as client:
            while not done.wait(0.02):
                request = rpc_pb2.PutRequest(key=b"beat", value=bytes(3000))
                if isinstance(answer := client.attempt(PUT, request), Failure):
                    refusals.add(answer.code)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    assert "DATA_LOSS" not in refusals


def is_right(member: Member, pairs: dict[bytes, bytes]) -> bool:
    """Whether it answers as a voter; an answer must have these pairs."""
    answer = member.ask(RANGE, rpc_pb2.RangeRequest(key=b"k", range_end=b"l"))
    assert isinstance(answer, Failure) or {kv.key: kv.value for kv in answer.kvs} == pairs
    return not isinstance(answer, Failure)


@pytest.mark.long
@pytest.mark.parametrize("part", range(4))
def test_members_with_randomly_damaged_files_serve_correct_data_or_rejoin(
    formed: Cluster, part: int
) -> None:
    rng = Random(seed := new_seed())
    pairs = {b"k%d" % n: rng.randbytes(rng.choice((10, 500, 9000))) for n in range(60)}
    for key, value in pairs.items():
        revision = put(formed["n1"], key, value)
    pairs[b"key"] = b"the right value"
    if part % 2:
        formed["n1"].call(COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    with steady_writes(formed["n1"]):
        for trial in range(4):
            member = formed[rng.choice(NAMES[1:])]
            rng.choice((member.stop, member.kill))()
            what = damage(store_file(member.data), rng, aimed=bool(trial % 2))
            member.spawn()
            wait_until(partial(is_right, member, pairs), f"seed {seed}: {what}", pause=0.1)
            wait_voters(formed, NAMES)
            assert "Traceback" not in member.log_text()
    formed.wait_equal()


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_running_member_with_a_corrupted_value_moves_its_data_aside_and_rejoins(
    formed: Cluster, role: str
) -> None:
    formed.wait_equal()
    member = formed.leader() if role == "leader" else formed.followers()[0]
    old_id = member.id
    with steady_writes(next(each for each in formed if each is not member)):
        change_in_place(store_file(member.data), b"the right value", b"the wrong")

        def is_set_aside() -> bool:
            is_right(member, {b"key": b"the right value"})
            return "set the data of this member aside" in member.log_text()

        wait_until(is_set_aside, "the member to notice", pause=0.1)
        wait_replaced(formed, member, old_id)


def test_a_corrupt_lone_member_exits_and_keeps_its_data_in_place(forming: Cluster) -> None:  # noqa: F811
    """There is no cluster that it could join again."""
    one = forming["n1"]
    one.flags = (*one.flags, "--on-damage=rejoin")
    one.start()
    put(one, b"key", b"the right value")
    assert one.stop() == 0
    change_in_place(store_file(one.data), b"the right value", b"the wrong")
    one.spawn()
    assert one.wait_exit() == 1
    assert "pykvctl snapshot restore BACKUP" in one.messages()
    assert [each.name for each in one.data.iterdir()] == ["member"]


@pytest.mark.long
def test_a_member_named_by_a_corrupt_alarm_rejoins_under_a_new_id_and_the_alarm_clears(
    formed: Cluster,
) -> None:
    member = formed.leader()
    old_id = member.id
    action = rpc_pb2.AlarmRequest.ACTIVATE
    member.call(ALARM, rpc_pb2.AlarmRequest(action=action, memberID=old_id, alarm=rpc_pb2.CORRUPT))
    wait_replaced(formed, member, old_id)
    assert not member.call(ALARM).alarms


def test_a_survivor_without_a_majority_gives_recovery_advice_that_works(formed: Cluster) -> None:
    survivor, *lost = formed
    for member in formed:
        member.kill()
    probes = f"127.0.0.1:{free_port()}"
    survivor.flags = (*survivor.flags, f"--listen-metrics-urls=http://{probes}")
    survivor.spawn()
    wait_until(lambda: "serving HTTP only" in survivor.log_text(), "the port for probes")
    for member in lost:
        member.wipe()
        member.spawn()
    wait_until(lambda: "file force-new-cluster" in survivor.messages(), "the way out")

    def is_open() -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", survivor.client_port))

    wait_until(is_open, "the client port")
    for endpoint in (probes, survivor.endpoint):
        assert fetch(endpoint, "/livez").status == 200
        ready = fetch(endpoint, "/readyz")
        assert ready.status == 503
        assert b"force-new-cluster" in ready.body
        assert b"\netcd_server_has_leader 0\n" in fetch(endpoint, "/metrics").body
    assert fetch(survivor.endpoint, "/version").status == 503
    assert survivor.status().errors == ["etcdserver: no leader"]

    assert survivor.stop() == 0
    once = survivor.data / "force-new-cluster"
    once.touch()
    survivor.start()
    wait_voters(formed, NAMES)
    assert not once.exists()
    assert get(lost[0], b"key") == b"the right value"


def test_force_new_cluster_on_an_empty_member_with_join_exits_with_an_error(
    forming: Cluster,  # noqa: F811
) -> None:
    one, two, _ = forming
    one.start()
    two.flags = (*two.flags, "--force-new-cluster")
    two.spawn()
    assert two.wait_exit() == 1
    assert "--force-new-cluster needs the data of a member" in two.messages()
    assert sorted(by_name(forming)) == ["n1"]


def wait_recorded(cluster: Cluster) -> None:
    def recorded() -> bool:
        found = {name: list(member.peerURLs) for name, member in by_name(cluster).items()}
        return found == {member.name: [member.peer_url] for member in cluster}

    wait_until(recorded, "the new addresses to be recorded", pause=0.1)


@pytest.mark.parametrize(
    "moved",
    [
        "all",
        pytest.param("one", marks=pytest.mark.long),
        pytest.param("swapped", marks=pytest.mark.long),
    ],
)
def test_members_that_move_with_their_data_have_their_addresses_updated(
    formed: Cluster, moved: str
) -> None:
    ids = {name: member.ID for name, member in by_name(formed).items()}
    movers = list(formed)[: 1 if moved == "one" else 3]
    ports = [member.peer_port for member in movers]
    for number, member in enumerate(movers):
        member.kill()
        member.peer_port = ports[number - 1] if moved == "swapped" else free_port()
    for member in movers:
        member.join = ",".join(each.peer_url for each in formed)
    formed.start()
    wait_recorded(formed)
    assert {name: member.ID for name, member in by_name(formed).items()} == ids
    assert get(movers[0], b"key") == b"the right value"


def test_member_restarted_on_a_new_peer_port_without_join_serves_and_advises_member_update(
    three: Cluster,
) -> None:
    member = three.followers()[0]
    port, old = member.peer_port, member.peer_url
    member.kill()
    member.peer_port = free_port()
    try:
        member.start()
        put(member, b"moved", b"")
        wait_until(lambda: "other peer URLs for this member" in member.log_text(), "the warning")
        assert f"member update {member.id:x} --peer-urls={member.peer_url}" in member.log_text()
        assert list(three.member_list(member)[member.id].peerURLs) == [old]
    finally:
        member.kill()
        member.peer_port = port
