"""A cluster that has lost its majority: commands say so, and show what one member knows."""

import json
from collections.abc import Iterator

import pytest

from pykvd.common.etcd.methods import OVERVIEW_MEMBERS
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import wait_until
from tests.harness.methods import Method
from tests.integration.cluster.cluster import Member, clustered
from tests.integration.pykvctl.runner import run_cli

MEMBERS = Method(OVERVIEW_MEMBERS, pb.MembersRequest, pb.MembersResponse)
LATE = "Error: context deadline exceeded"
ALONE = "What follows comes from n1 alone and may be old."


@pytest.fixture(scope="module")
def left() -> Iterator[tuple[Member, str]]:
    """The member that is left of three, and what is said of the others."""
    with clustered() as cluster:
        cluster.start()
        cluster.leader()
        member = cluster["n1"]
        run_cli(["--endpoints", member.url, "put", "a/b", "c"], {})
        cluster.wait_equal()
        gone = [cluster["n2"], cluster["n3"]]
        for each in gone:
            each.kill()

        def leads_nobody() -> bool:
            status = member.status()
            return isinstance(status, rpc.StatusResponse) and not status.leader

        wait_until(leads_nobody, "n1 to notice")
        silent = (f"no answer from {each.name} ({each.url}): connection refused" for each in gone)
        yield member, "; ".join(["no leader: 1 of 3 members answers", *silent])


def lines(member: Member, words: str) -> tuple[list[str], list[str], int]:
    """Standard output, standard error without log lines, status."""
    limits = ["--endpoints", member.url, "--command-timeout=500ms", "--dial-timeout=600ms"]
    out, err, status = run_cli([*limits, *words.split()], {})
    told = [line for line in err.decode().splitlines() if not line.startswith('{"level":')]
    return out.decode().splitlines(), told, status


@pytest.mark.parametrize("words", ["put k v", "get k", "lease grant 10", "user add u:p"])
def test_requests_without_a_quorum_time_out_and_explain_why(
    left: tuple[Member, str], words: str
) -> None:
    member, reason = left
    out, (first, second), status = lines(member, words)
    assert "context deadline exceeded" in first
    assert (out, second, status) == ([], reason, 1)


def test_an_import_without_a_quorum_times_out_and_explains_why(
    left: tuple[Member, str], tmp_path
) -> None:
    member, reason = left
    (file := tmp_path / "keys.yaml").write_text("k: v\n")
    out, told, status = lines(member, f"import {file}")
    assert told[0].startswith(LATE)
    assert (out, told[1:], status) == ([], [reason], 1)


def test_member_list_without_a_quorum_shows_the_local_view_and_fails(
    left: tuple[Member, str],
) -> None:
    member, reason = left
    out, err, status = lines(member, "member list -w json")
    assert {each["name"] for each in json.loads(out[0])["members"]} == {"n1", "n2", "n3"}
    assert (err, status) == ([LATE, reason, ALONE], 1)


def test_ls_without_a_quorum_shows_the_local_keys_and_fails(left: tuple[Member, str]) -> None:
    member, reason = left
    assert lines(member, "ls -r") == (["a", "a/b"], [LATE, reason, ALONE], 1)


def test_endpoint_health_without_a_quorum_still_reports_every_member(
    left: tuple[Member, str],
) -> None:
    member, reason = left
    out, err, status = lines(member, "endpoint health --cluster -w json")
    assert len(json.loads(out[0])) == 3
    assert err[1:3] == [reason, ALONE]
    assert err[0].startswith("Error: failed to fetch endpoints from etcd cluster member list: ")
    assert "Error: unhealthy cluster" in err
    assert status == 1


def test_top_without_a_quorum_shows_the_surviving_member_and_the_dead_members(
    left: tuple[Member, str],
) -> None:
    member, reason = left
    out, err, _ = lines(member, "top --interval=10ms")
    assert err[1] == reason
    assert sum("refused" in line for line in out) == 2


def test_a_frozen_member_does_not_hide_the_others_from_a_caller_with_little_time() -> None:
    with clustered(["n1", "n2"]) as cluster:
        cluster.start()
        cluster.leader()
        cluster["n2"].pause()
        found = cluster["n1"].call(MEMBERS, pb.MembersRequest(), timeout=2).members
        cluster["n2"].resume()
    assert {each.member.name: bool(each.error) for each in found} == {"n1": False, "n2": True}
