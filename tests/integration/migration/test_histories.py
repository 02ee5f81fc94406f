"""Random histories of a real etcd cluster: each member's directory converts to what it answered."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from pykvd.client import Client
from tests.harness import PYKVD, Server, newest_etcd
from tests.harness.models import new_seed
from tests.harness.server import memory_directory
from tests.integration.migration.answers import ctl
from tests.integration.migration.etcd_cluster import EtcdCluster, EtcdMember, etcd_cluster
from tests.integration.migration.load import Load, revision_of, visible

pytestmark = pytest.mark.etcd


class History:
    """Load and faults; a fault hits the leader, its `victim`, and ends with all members running."""

    def __init__(self, cluster: EtcdCluster, rng: Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._load = Load(rng)
        self.victim = cluster.members[0]

    def write(self, member: EtcdMember, most: int) -> None:
        for _ in range(self._rng.randint(1, most)):
            self._load.step(member.client)

    def kill(self) -> None:
        leader = self._cluster.leader()
        self.write(leader, 30)
        leader.kill()
        self.write(self._successor(leader), 30)
        leader.start()

    def partition(self) -> None:
        """The leader logs writes without a majority: more than the others write meanwhile."""
        leader = self._cluster.leader()
        self.write(leader, 30)
        self._cluster.isolated.add(leader.id)
        loads = [Load(Random(self._rng.random())) for _ in range(40)]
        with ThreadPoolExecutor(len(loads)) as pool:
            list(pool.map(lambda load: load.step(leader.client, timeout=0.4), loads))
        self.write(self._successor(leader), 10)
        self._cluster.isolated.clear()

    def far_behind(self) -> None:
        """A member misses more entries than the leader keeps, so it gets a snapshot."""
        leader = self._cluster.leader()
        self._cluster.isolated.add(leader.id)
        client = self._successor(leader).client
        with ThreadPoolExecutor(20) as pool:
            list(pool.map(lambda n: client.put("many", str(n), timeout=30), range(5200)))
        client.compact(revision_of(client) - 3)
        self._cluster.isolated.clear()

    def _successor(self, leader: EtcdMember) -> EtcdMember:
        self.victim = leader
        return self._cluster.leader([each for each in self._cluster.members if each is not leader])


def check_history(seed: int, faults: list[Callable[[History], None]]) -> None:
    rng = Random(seed)
    flags = [
        f"--snapshot-count={rng.choice((20, 100))}",
        f"--backend-batch-interval={rng.choice(('10ms', '1h'))}",
    ]
    with memory_directory() as home, etcd_cluster(home, flags) as cluster:
        history = History(cluster, rng)
        for fault in faults:
            fault(history)
        history.write(cluster.leader(), 3)
        # etcd 3.4 records its index only with a change of keys.
        cluster.leader().client.put("last", "", timeout=60)
        cluster.settle()
        revision = revision_of(cluster.members[0].client)
        expected = [answers(member.client, revision) for member in cluster.members]
        # After a graceful stop the database has all entries, after a kill the log has more.
        graceful = history.victim if seed % 3 else rng.choice(cluster.members)
        for member in cluster.members:
            if member is not graceful:
                member.kill()
        graceful.stop()
        for member, answered in zip(cluster.members, expected, strict=True):
            assert converted(member.data, member.home / "ours") == answered, member.home.name


def answers(client: Client, revision: int) -> dict[object, object]:
    return visible(client, revision) | {"revision": revision_of(client)}


def converted(data: Path, home: Path) -> dict[object, object]:
    server = Server(PYKVD, home)
    ctl("snapshot", "restore", "--from-data-dir", data, "--data-dir", server.data)
    try:
        server.start()
        with Client(server.endpoint) as client:
            return answers(client, revision_of(client))
    finally:
        server.kill()


def test_etcd_directories_convert_without_loss_after_a_kill_and_a_partition() -> None:
    check_history(1, [History.kill, History.partition])


@pytest.mark.long
@pytest.mark.parametrize("round_", range(20))
def test_etcd_directories_convert_without_loss_after_random_faults(round_: int) -> None:
    seed = new_seed()
    print(f"seed {seed}, round {round_}, etcd {newest_etcd()[0]}")
    faults = (History.kill, History.partition, History.far_behind)
    check_history(seed, Random(seed).choices(faults, (3, 5, 1), k=3))
