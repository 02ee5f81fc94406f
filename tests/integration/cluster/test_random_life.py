"""The random life of `tests/simulation/simulator/site.py` on real processes, with a writer.

A cluster grows from one member to five, of which --join names three. Some member with all data
always runs and can be heard, so there must never be a second cluster, and no write may be lost.
"""

import itertools
import shutil
import threading
import time
from random import Random

import pytest

from pykvd.cluster.autopilot.startup_policy import LISTEN
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Failure, free_port, wait_until
from tests.harness.methods import MEMBER_LIST, PUT, RANGE
from tests.harness.models import new_seed
from tests.integration.cluster.cluster import QUICK, Cluster, ending
from tests.integration.cluster.requests import remove
from tests.integration.cluster.self_joining import SelfJoining

EVENTS = 3


class Pod(SelfJoining):
    """It is found at a fixed address, and advertises one that changes."""

    def move(self):
        self.advertised = advertised = f"http://127.0.0.1:{free_port()}"
        self.flags = (
            *QUICK,
            "--on-damage=rejoin",
            "--max-learners=2",
            f"--listen-peer-urls={self.peer_url},{advertised}",
            f"--initial-advertise-peer-urls={advertised}",
        )


class Life:
    def __init__(self, cluster, rng):
        self.cluster, self.rng = cluster, rng
        self.pods = list(cluster)
        self.copies = {pod: [] for pod in self.pods}
        #: Key, cluster id and revision.
        self.acknowledged = []
        self.writing = threading.Lock()
        self.ended = threading.Event()

    def write(self):
        for number, pod in enumerate(itertools.cycle(self.pods)):
            if self.ended.wait(0.05):
                return
            with self.writing:
                key = b"k%d" % number
                reply = pod.ask(PUT, rpc.PutRequest(key=key), timeout=0.5)
                if not isinstance(reply, Failure):
                    self.acknowledged.append((key, reply.header.cluster_id, reply.header.revision))

    def supervise(self):
        for pod in self.pods:
            if not pod.running:
                pod.spawn()
            elif any(pod.data.glob("member*/was-removed")):
                self.remove_namesake(pod)

    def remove_namesake(self, pod):
        """Do what a removed pod advises if a member at another address has its name."""
        log = pod.log_text()
        for other in self.pods:
            reply = other.ask(MEMBER_LIST, rpc.MemberListRequest(linearizable=True))
            for member in () if isinstance(reply, Failure) else reply.members:
                is_namesake = member.name == pod.name and pod.advertised not in member.peerURLs
                if is_namesake and f"run `pykvctl member remove {member.ID:x}`" in log:
                    remove(other, member.ID)
                    return

    def is_whole(self):
        self.supervise()
        request = rpc.MemberListRequest(linearizable=True)
        lists = (pod.ask(MEMBER_LIST, request) for pod in self.pods)
        names = sorted(pod.name for pod in self.pods)
        return all(
            not isinstance(reply, Failure)
            and sorted(each.name for each in reply.members if not each.isLearner) == names
            for reply in lists
        )

    def copy(self, pod):
        pod.kill()
        copies = self.copies[pod]
        copies.append(shutil.copytree(pod.data, pod.home / f"copy-{len(copies)}"))

    def befall(self):
        survivor, *others = self.rng.sample(self.pods, len(self.pods))
        some = self.rng.sample(others, self.rng.randint(1, len(others)))
        kind = self.rng.choice(
            ("wipe", "wipe listed", "roll back", "roll back", "shrink", "restart", "cut")
        )
        if kind == "wipe listed":
            survivor, some = self.rng.choice(self.pods[3:]), self.pods[:3]
        print(kind, [pod.name for pod in some], "beside", survivor.name)
        if kind == "shrink":
            remove(survivor, some[0].id)
            wait_until(lambda: not some[0].running, "the removed member's end")
            (some[0].data / "member" / "left").unlink()  # or it stays out
            return
        if kind == "cut":
            self.cut(some)
            return
        with self.writing:
            self.cluster.wait_equal()
            for pod in some:
                self.copy(pod)
        for pod in some:
            if kind != "restart":
                pod.wipe()
            if kind == "roll back":
                shutil.copytree(
                    self.rng.choice(self.copies[pod][:-1] or self.copies[pod]), pod.data
                )
            if self.rng.random() < 0.5:
                pod.move()
        if kind != "restart" and 2 * len(some) > len(self.pods):
            self.force(survivor)

    def cut(self, some):
        """Frozen processes neither answer nor refuse; one of them then finds its disk empty."""
        for pod in some:
            pod.pause()
        some[0].kill()
        some[0].wipe()
        some[0].spawn()
        time.sleep(2 * LISTEN)
        for pod in some[1:]:
            pod.resume()

    def force(self, survivor):
        """Give the others the time to do wrong; then follow the manual, unless all is well."""
        self.supervise()
        time.sleep(2 * LISTEN)
        with self.writing:
            if isinstance(survivor.ask(PUT, rpc.PutRequest(key=b"probe"), timeout=5), Failure):
                (survivor.data / "force-new-cluster").touch()
                survivor.kill()
                survivor.start()

    def check(self):
        keys, cluster_ids, revisions = zip(*self.acknowledged[:], strict=True)
        assert len(set(cluster_ids)) == 1
        assert len(set(revisions)) == len(revisions)
        for pod in self.pods:
            kept = pod.call(RANGE, rpc.RangeRequest(key=b"k", range_end=b"l")).kvs
            assert {each.key for each in kept} >= set(keys)


@pytest.mark.long
@pytest.mark.parametrize("run", range(3))
def test_random_member_failures_keep_a_single_cluster_and_every_acknowledged_write(tmp_path, run):
    seed = new_seed()
    print("run", run, "has seed", seed)
    cluster = Cluster(tmp_path, (), ())
    cluster.by_name = {f"p{n}": Pod(f"p{n}", tmp_path / f"p{n}", ()) for n in range(5)}
    life = Life(cluster, Random(seed))
    for pod in cluster:
        pod.join = ",".join(each.peer_url for each in life.pods[:3])
        pod.move()
    writer = threading.Thread(target=life.write)
    with ending(cluster):
        life.pods[0].start()
        life.copy(life.pods[0])
        for pod in cluster:
            pod.expected = 3
        writer.start()
        try:
            wait_until(life.is_whole, "five voters", pause=0.3)
            for _ in range(EVENTS):
                life.befall()
                wait_until(life.is_whole, "five voters again", pause=0.3)
        finally:
            life.ended.set()
            writer.join()
        wait_until(life.is_whole, "five voters in the end", pause=0.3)
        life.check()
