"""Clusters that form, grow and mend themselves: every member has the same flags all the time."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from pykvd import Client, Config
from pykvd.client.errors import NotSupportedForLearner
from pykvd.config.urls import URL
from pykvd.embedded.background import BackgroundServer
from pykvd.server.member import Server
from tests.harness import free_port, wait_until
from tests.integration.cluster.requests import get, put
from tests.integration.cluster.self_joining import (
    by_name,
    forming,  # noqa: F401
    wait_voters,
)

# Tests take the imported fixtures as arguments.
# ruff: noqa: F811

if TYPE_CHECKING:
    from pathlib import Path

    from tests.integration.cluster.cluster import Cluster


def test_join_grows_one_member_to_three_and_readmits_a_wiped_member(forming: Cluster) -> None:
    one, two, three = forming
    one.start()
    put(one, b"key", b"value")
    for member in (two, three):
        member.spawn()
    wait_voters(forming, ["n1", "n2", "n3"])
    old = by_name(forming)["n3"].ID

    three.kill()
    three.wipe()
    put(one, b"key", b"newer")
    three.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    assert old != by_name(forming)["n3"].ID
    assert get(three, b"key") == b"newer"

    # With data the flags do nothing: also when no other member answers at first.
    for member in forming:
        member.kill()
    forming.start()
    assert get(three, b"key") == b"newer"
    assert sorted(by_name(forming)) == ["n1", "n2", "n3"]


def test_a_joining_member_with_an_unreachable_peer_url_is_not_added_and_logs_why(
    forming: Cluster,
) -> None:
    one, two, _ = forming
    one.start()
    two.flags = (*two.flags, "--initial-advertise-peer-urls=http://127.0.0.1:1")
    two.spawn()
    reason = "cannot reach the new member n2: http://127.0.0.1:1: "
    wait_until(lambda: reason in two.log_text(), "the reason to be told")
    assert sorted(by_name(forming)) == ["n1"]
    put(one, b"key", b"value")


def test_a_removed_member_exits_and_does_not_rejoin_when_restarted_with_join(
    forming: Cluster,
) -> None:
    one, two, _ = forming
    one.flags = (*one.flags, "--strict-reconfig-check=false")
    one.start()
    two.start()
    wait_voters(forming, ["n1", "n2"])
    with Client(one.endpoint, timeout=60) as client:
        client.cluster.remove(by_name(forming)["n2"].ID)
    assert two.wait_exit() == 0
    assert (two.data / "member" / "left").exists()
    two.spawn()
    wait_until(lambda: "has left its cluster and stays out" in two.log_text(), "it to stay out")
    assert sorted(by_name(forming)) == ["n1"]


@pytest.mark.long
def test_a_member_that_was_damaged_or_has_left_rejoins_under_a_new_id(forming: Cluster) -> None:
    three = forming["n3"]
    for member in forming:
        member.expected = 3
    forming.start()
    put(three, b"key", b"value")

    # Its log is gone: it may not vote, and comes back as a new member.
    first = by_name(forming)["n3"].ID
    three.kill()
    shutil.rmtree(three.data / "member" / "wal")
    three.flags = (*three.flags, "--on-damage=rejoin")
    three.start()
    wait_voters(forming, ["n1", "n2", "n3"])
    second = by_name(forming)["n3"].ID
    assert second != first
    assert get(three, b"key") == b"value"
    assert (three.data / "member.set-aside-1" / "db").is_dir()

    command = [sys.executable, "-m", "pykvctl", "--endpoints", three.endpoint, "member", "leave"]

    def left() -> bool:
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)
        # As for `member remove`, connections have to be some seconds old.
        assert done.returncode == 0 or "unhealthy cluster" in done.stderr, done.stderr
        return done.returncode == 0

    wait_until(left, "the member to leave", pause=0.5)
    assert three.wait_exit() == 0
    wait_voters(forming, ["n1", "n2"])

    three.flags = (*three.flags, "--leave-on-stop")
    three.spawn()
    wait_until(lambda: "has left its cluster and stays out" in three.log_text(), "it to stay out")
    assert sorted(by_name(forming)) == ["n1", "n2"]
    (three.data / "member" / "left").unlink()
    three.wait_ready()
    wait_voters(forming, ["n1", "n2", "n3"])
    assert by_name(forming)["n3"].ID not in {first, second}
    assert three.stop() == 0
    assert sorted(by_name(forming)) == ["n1", "n2"]
    assert "stopping without leaving" not in three.log_text()

    # What left at a stop is meant to come back.
    three.start()
    wait_voters(forming, ["n1", "n2", "n3"])


def test_five_members_started_at_once_with_join_form_a_single_cluster(tmp_path: Path) -> None:
    """Five start at once where three are to found the cluster: the other two join it."""
    ports = [(free_port(), free_port()) for _ in range(5)]
    peers = [URL.parse(f"http://127.0.0.1:{port}") for port, _ in ports]
    with ExitStack() as stack:
        servers = []
        for number, (peer, (_, port)) in enumerate(zip(peers, ports, strict=True)):
            client = URL.parse(f"http://127.0.0.1:{port}")
            config = Config(
                name=f"n{number}",
                data_dir=str(tmp_path / str(number)),
                listen_peer_urls=(peer,),
                initial_advertise_peer_urls=(peer,),
                listen_client_urls=(client,),
                advertise_client_urls=(client,),
                join=tuple(map(str, peers)),
                bootstrap_expect=3,
                stabilization_time=0.1,
                heartbeat_interval=50,
                election_timeout=500,
                unsafe_no_fsync=True,
            )
            server = BackgroundServer(Server(config))
            stack.callback(server.close)
            stack.callback(server.kill)
            servers.append(server)
        for server in servers:
            server.begin()
        wait_until(lambda: all(server.ready for server in servers), "all to have joined")
        for server in servers:
            server.start()

        def lists() -> set[tuple[tuple[str, int, bool], ...]]:
            answers = []
            for server in servers:
                with server.client() as client:
                    members = client.cluster.members(linearizable=False)
                    answers.append(tuple((m.name, m.id, m.is_learner) for m in members))
            return set(answers)

        def one_cluster() -> bool:
            try:
                found = lists()
            except NotSupportedForLearner:  # One of them has no vote yet.
                return False
            return len(found) == 1 and [each[2] for each in found.pop()] == [False] * 5

        wait_until(one_cluster, "five voters in one cluster", pause=0.1)
