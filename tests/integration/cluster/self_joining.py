"""Clusters whose members all start with the same `--join` flags."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.harness import wait_until
from tests.integration.cluster.cluster import QUICK, Cluster, Member, ending

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from pykvd.pb import rpc_pb2


class SelfJoining(Member):
    """A process that finds the others by --join."""

    join = ""
    expected = 1

    def _addresses(self) -> list[str]:
        flags = [each for each in super()._addresses() if not each.startswith("--initial-cluster")]
        return [
            *flags,
            f"--join={self.join}",
            f"--bootstrap-expect={self.expected}",
            "--stabilization-time=100ms",
        ]


@pytest.fixture
def forming(tmp_path: Path) -> Iterator[Cluster]:
    """Three members that do not run yet."""
    cluster = Cluster(tmp_path, (), QUICK)
    for name in ("n1", "n2", "n3"):
        cluster.by_name[name] = SelfJoining(name, tmp_path / name, QUICK)
    for member in cluster:
        member.join = ",".join(each.peer_url for each in cluster)
    with ending(cluster):
        yield cluster


def by_name(cluster: Cluster) -> dict[str, rpc_pb2.Member]:
    members = cluster.member_list(cluster["n1"]).values()
    return {member.name: member for member in members}


def wait_voters(cluster: Cluster, names: Sequence[str]) -> None:
    def voting() -> bool:
        # A learner lists no members and serves no keys until it has applied its own promotion.
        if any(getattr(cluster[name].status(), "isLearner", False) for name in {"n1", *names}):
            return False
        members = by_name(cluster)
        return sorted(members) == sorted(names) and not any(m.isLearner for m in members.values())

    wait_until(voting, f"{names} to vote", pause=0.1)
