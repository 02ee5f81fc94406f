"""The compose files do what they promise."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from tests.integration.deploy.compose import Project
from tests.integration.deploy.machines import wait_voters

if TYPE_CHECKING:
    from tests.integration.deploy.machines import Lan

DEPLOY = Path(__file__).parents[3] / "deploy"
#: Members on one busy machine, with their data in memory.
QUICK = {"ETCD_STABILIZATION_TIME": "200ms", "ETCD_UNSAFE_NO_FSYNC": "true"}


def test_the_three_members_of_the_compose_file_form_a_cluster(network: Lan) -> None:
    """One loses its volume, and gets its place and the data again."""
    cluster = Project(network, DEPLOY / "docker-compose.cluster.yml", QUICK)
    for name in cluster.services:
        cluster.up(name)
    wait_voters(cluster.machines["n1"], ["n1", "n2", "n3"])
    with cluster.machines["n1"].client() as client:
        client.put("key", "value")
    cluster.down("n3")
    shutil.rmtree(cluster.volume("n3"))
    again = cluster.up("n3")
    wait_voters(again, ["n1", "n2", "n3"])
    with again.client() as client:
        assert client.get("key").value == b"value"
