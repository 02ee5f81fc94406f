"""What members are doing when the power fails."""

import signal
from functools import partial

from pykvd.pb import rpc_pb2
from tests.harness import Failure, wait_until
from tests.harness.methods import COMPACT, DEFRAGMENT, RANGE
from tests.integration.cluster.cluster import Member
from tests.integration.power.checks import check_majority, check_members, check_restart
from tests.integration.power.cluster import CALL_TIMEOUT, RecordedCluster, is_unavailable
from tests.integration.power.cuts import RANDOM_LOSSES, Replay, Trial, try_cuts
from tests.integration.power.journal import Progress
from tests.integration.power.writers import LARGE, Writers

#: Writes after which an absent member needs a snapshot, even if four share each entry.
FAR_BEHIND = 100
WIPE = """
import os, shutil, sys
shutil.rmtree(sys.argv[1] + "/member")
os.fsync(os.open(sys.argv[1], os.O_RDONLY))
"""


def life(trial: Trial) -> None:
    """From the bootstrap to a stop, at a held feature level and then at the highest."""
    cluster, writers = trial.cluster, Writers(trial.cluster)
    with writers.in_background():
        with cluster.phase("bootstrap"):
            _start_all(cluster, "--hold-level")
            writers.wait(5)
        _work(cluster, writers, "at the old level")
        with cluster.phase("level change"):
            for member in cluster:
                assert member.stop() == 0
                cluster.spawn(member)
                _revision(cluster, member)
            wait_until(lambda: any("level has risen" in m.log_text() for m in cluster), "a level")
            writers.wait(10)
        _work(cluster, writers, "at the new level")
    with cluster.phase("stop"):
        for member in cluster:
            member.terminate()
        assert {member.wait_exit() for member in cluster} == {0}

    def check(progress: Progress) -> None:
        if "bootstrap" in progress.finished:
            check_majority(cluster, progress, trial.rng)
        check_restart(cluster, progress)

    try_cuts(trial, check)


def _work(cluster: RecordedCluster, writers: Writers, when: str) -> None:
    with cluster.phase(f"writes and compaction {when}"):
        writers.wait(80)
        _compact(cluster)
    with cluster.phase(f"defragmentation {when}"):
        for member in cluster:
            cluster.call(member, DEFRAGMENT)
        writers.wait(20)
    with cluster.phase(f"kill and return {when}"):
        leader = cluster.leader()
        cluster.kill(leader)
        if others := cluster.running:
            writers.wait(FAR_BEHIND)
            _compact(cluster)
        cluster.spawn(leader, "--hold-level")
        _revision(cluster, leader)
        if others:
            wait_until(lambda: "installed a snapshot" in leader.log_text(), "a snapshot")
        writers.wait(20)


def rotation(trial: Trial) -> None:
    """The log gets new segments, and old ones are removed."""
    cluster, writers = trial.cluster, Writers(trial.cluster)
    _start_all(cluster)
    with writers.in_background():
        for number in (1, 2):
            oldest = min(cluster["n1"].data.rglob("*.wal"))
            with cluster.phase(f"segment {number}"):
                for _ in range(6):
                    writers.write(LARGE, 14)
                    _compact(cluster)
                wait_until(lambda path=oldest: not path.exists(), f"the removal of {oldest}")
    try_cuts(trial, partial(check_restart, cluster))


def joining(trial: Trial) -> None:
    """Members with --join form a cluster, and one that has lost its data replaces itself."""
    cluster, writers = trial.cluster, Writers(trial.cluster)
    peers = ",".join(member.peer_url for member in cluster)
    cluster.flags += (f"--join={peers}", "--bootstrap-expect=3", "--stabilization-time=1s")
    wiped = cluster["n3"]
    with writers.in_background():
        with cluster.phase("bootstrap"):
            _start_all(cluster)
            writers.wait(60)
        cluster.kill(wiped)
        cluster.run_python("-c", WIPE, wiped.data)
        with cluster.phase("replacement"):
            cluster.spawn(wiped)
            _revision(cluster, wiped)
            writers.wait(20)
    try_cuts(trial, partial(check_restart, cluster))


def one_at_a_time(trial: Trial) -> None:
    """A member loses power while the others go on, and again while it recovers or defragments."""
    cluster, rng, writers, replay = trial.cluster, trial.rng, Writers(trial.cluster), Replay(trial)
    with writers.in_background(), cluster.phase("the others go on"):
        _start_all(cluster)
        for _ in range(trial.random_cuts // 2):
            writers.wait(15)
            member = rng.choice([cluster.leader(), rng.choice(list(cluster))])
            first, second = rng.sample(RANDOM_LOSSES, 2)
            with replay.cut_now(member, first):
                writers.wait(rng.choice([1, FAR_BEHIND]))
                _compact(cluster)
                cluster.spawn(member, die_after=rng.randint(1, 14))
                _defragment_until_killed(member)
            with replay.cut_now(member, second):
                cluster.spawn(member)
                check_members(cluster, replay.progress)


def _defragment_until_killed(member: Member) -> None:
    def ended() -> bool:
        member.ask(DEFRAGMENT, timeout=CALL_TIMEOUT)
        return not member.running

    wait_until(ended, f"the recorder to kill {member.name}", pause=0.1)
    assert member.wait_exit() == -signal.SIGKILL, f"{member.name} ends: {member.log()[-1:]}"


def _start_all(cluster: RecordedCluster, *flags: str) -> None:
    for member in cluster:
        cluster.spawn(member, *flags)
    for member in cluster:
        _revision(cluster, member)


def _revision(cluster: RecordedCluster, member: Member) -> int:
    """Wait until a member has caught up and votes; its revision."""
    return cluster.call(member, RANGE, rpc_pb2.RangeRequest(key=b"x")).header.revision


def _compact(cluster: RecordedCluster) -> None:
    """Compact, and wait until the leader has committed that to its store."""
    leader = cluster.leader()
    request = rpc_pb2.CompactionRequest(revision=_revision(cluster, leader) - 3, physical=True)
    reply = leader.ask(COMPACT, request, CALL_TIMEOUT)
    # Not repeated after an election: the second request would be refused if the first took effect.
    assert is_unavailable(reply) or not isinstance(reply, Failure), reply
