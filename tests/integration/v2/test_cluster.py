"""The v2 API of three members whose clocks are hours apart."""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pytest

from tests.harness import PYKVD, wait_until
from tests.harness.server import memory_directory
from tests.integration.cluster.cluster import QUICK, Cluster, Member, ending
from tests.integration.v2.exchanges import Watch, ask

pytestmark = pytest.mark.long  # tests/unit/api/v2/test_state.py is the short form

LAUNCHER = str(Path(__file__).with_name("with_clock.py"))
#: How wrong the clock of each member is, in seconds.
CLOCKS = {"n1": 0, "n2": -5 * 3600, "n3": 7 * 3600}


class Clocks(Cluster):
    """Members that disagree about the time of day."""

    def make_member(self, name: str) -> Member:
        member = super().make_member(name)
        command = (sys.executable, LAUNCHER, str(CLOCKS[name]))
        member.kind = replace(PYKVD, command=command)
        return member


@pytest.fixture(scope="module")
def cluster() -> Iterator[Clocks]:
    with memory_directory() as home:
        cluster = Clocks(home, CLOCKS, (*QUICK, "--enable-v2"))
        with ending(cluster):
            cluster.start()
            cluster.leader()
            yield cluster


def until_everywhere(cluster: Clocks, key: str, status: int) -> None:
    for member in cluster:
        wait_until(
            lambda member=member: ask(member, "GET", f"/v2/keys/{key}").status == status,
            f"{member.name} to answer {status} for {key}",
        )


def test_a_v2_keys_ttl_is_the_same_on_every_member_despite_clock_skew(cluster: Clocks) -> None:
    """Also where the clock of the member that took the request is hours off."""
    for name in CLOCKS:
        made = ask(cluster[name], "PUT", f"/v2/keys/long-{name}", "value=x&ttl=1000")
        assert made.fields["node"]["ttl"] == 1000
        until_everywhere(cluster, f"long-{name}", 200)
        for member in cluster:
            node = ask(member, "GET", f"/v2/keys/long-{name}").fields["node"]
            assert 900 < node["ttl"] <= 1000
            # Each tells the end by its own clock, which is what its neighbours have.
            end = datetime.fromisoformat(node["expiration"][:19] + "+00:00").timestamp()
            assert 900 < end - time.time() - CLOCKS[member.name] <= 1001


def test_v2_keys_expire_on_all_members_after_their_ttl_and_not_earlier_despite_clock_skew(
    cluster: Clocks,
) -> None:
    with Watch(cluster["n1"], "/v2/keys/short?wait=true&recursive=true&stream=true") as watch:
        begin = time.monotonic()
        for name in CLOCKS:
            ask(cluster[name], "PUT", f"/v2/keys/short/{name}", "value=x&ttl=2")
        events = [watch.line() for _ in range(6)]
        assert time.monotonic() - begin >= 2
    assert [line.startswith('{"action":"expire"') for line in events] == [False] * 3 + [True] * 3
    for name in CLOCKS:
        until_everywhere(cluster, f"short/{name}", 404)


def test_concurrent_writes_on_all_members_get_unique_consecutive_indexes(cluster: Clocks) -> None:
    """Each change has an index of its own, and all members have the same in the end."""

    def write(name: str) -> list[int]:
        answers = [ask(cluster[name], "POST", "/v2/keys/queue", "value=x") for _ in range(20)]
        return [answer.fields["node"]["createdIndex"] for answer in answers]

    with ThreadPoolExecutor(len(CLOCKS)) as pool:
        indexes = [index for found in pool.map(write, CLOCKS) for index in found]
    assert len(set(indexes)) == 60
    assert max(indexes) - min(indexes) == 59
    for member in cluster:
        found = ask(member, "GET", "/v2/keys/queue?quorum=true&sorted=true").fields["node"]
        assert [node["createdIndex"] for node in found["nodes"]] == sorted(indexes)


def test_conditional_writes_on_any_member_see_the_latest_state(cluster: Clocks) -> None:
    """What one member has written every other one knows, also if it has to refuse."""
    writer, *others = cluster.leader(), *(each for each in cluster if each is not cluster.leader())
    for number in range(100):
        path, other = f"/v2/keys/known/{number}", others[number % 2]
        assert ask(writer, "PUT", path, "value=1").status == 201
        assert ask(other, "PUT", path, "value=2&prevExist=true").status == 200
        assert ask(writer, "DELETE", f"{path}?prevValue=2").status == 200
        assert ask(other, "PUT", path, "value=3&prevExist=false").status == 201


def test_v2_watch_history_and_ttls_survive_a_leader_kill(cluster: Clocks) -> None:
    made = ask(cluster["n1"], "PUT", "/v2/keys/kept", "value=1&ttl=800").fields["node"]
    leader = cluster.leader()
    leader.kill()
    cluster.heal()
    path = f"/v2/keys/kept?wait=true&waitIndex={made['createdIndex']}"
    for member in cluster:
        assert ask(member, "GET", path).fields["node"]["value"] == "1"
        assert 700 < ask(member, "GET", "/v2/keys/kept").fields["node"]["ttl"] <= 800
    assert ask(leader, "PUT", "/v2/keys/kept", "value=2").status == 200
