"""What the members' logs tell of an election and of a majority that is lost."""

import json
import re
import urllib.request
from typing import Any

from tests.harness import wait_until
from tests.harness.methods import STATUS
from tests.integration.cluster.cluster import NAMES, Member, clustered


def logged(member: Member, **request: int) -> Any:
    """What the members say, as one of them tells over HTTP."""
    body = json.dumps(request).encode()
    with urllib.request.urlopen(f"{member.url}/v3/overview/log", body, timeout=60) as answer:
        return json.load(answer)


def test_a_new_cluster_elects_its_first_leader_without_waiting_for_the_election_timeout() -> None:
    with clustered(flags=("--election-timeout=50000",)) as cluster:
        cluster.start()
        first = min(cluster, key=lambda member: member.id)
        assert cluster.leader() is first
        assert f"{first.name} ({first.id:x}) became leader at term 2" in first.messages()


def test_members_log_the_elected_leader_its_loss_and_the_unreachable_peers() -> None:
    with clustered() as cluster:
        cluster.start()
        leader = cluster.leader()
        term = leader.call(STATUS).raftTerm
        elected = f"elected leader {leader.name} ({leader.id:x}) at term {term}"
        for member in cluster:
            wait_until(lambda m=member: elected in m.messages(), f"{member.name} to tell")
        lines = logged(leader)["lines"]
        assert {each["name"] for each in lines if each["text"] == elected} == set(NAMES)
        assert lines == sorted(lines, key=lambda each: int(each["time_ns"]))
        # Another one may lead by now: the member that is left loses any leader with the majority.
        left, *gone = (member for member in cluster if member is not leader)
        gone.append(leader)
        for member in gone:
            member.kill()
        wait_until(lambda: "lost leader " in left.messages(), "the loss to be told")

        def is_told() -> bool:
            found = re.findall("waiting for members: .*", left.messages())
            return bool(found) and all(
                re.search(
                    rf"{member.name} \(\w+\) at {member.peer_url} since [\d:]+ UTC "
                    r"\(connection refused\)",
                    found[-1],
                )
                for member in gone
            )

        wait_until(is_told, "the missing members to be told")
        found = logged(left, limit=2)
        assert sorted(found["silent"]) == sorted(member.name for member in gone)
        texts = [each["text"] for each in found["lines"]]
        assert [each["name"] for each in found["lines"]] == [left.name] * 2
        assert set(texts) <= set(left.messages().splitlines())
