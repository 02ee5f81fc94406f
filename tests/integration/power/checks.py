"""What must hold for members after a power cut."""

import re
from random import Random

from pykvd.pb import rpc_pb2
from tests.harness import wait_until
from tests.harness.methods import ALARM, HASH_KV, PUT, RANGE
from tests.integration.cluster.cluster import Member
from tests.integration.power.cluster import RecordedCluster
from tests.integration.power.journal import Progress
from tests.integration.power.writers import ALL_KEYS, pairs_after


def check_restart(cluster: RecordedCluster, progress: Progress) -> None:
    """All members start on their files, and nothing is lost."""
    for member in cluster:
        if not member.process:
            cluster.spawn_unrecorded(member)
    check_members(cluster, progress)


def check_majority(cluster: RecordedCluster, progress: Progress, rng: Random) -> None:
    """Any majority has all writes, without the help of the other members."""
    members = list(cluster)
    majority = rng.sample(members, len(members) // 2 + 1)
    for member in majority:
        cluster.spawn_unrecorded(member)
    _check_writes(cluster, majority[0], progress)


def check_members(cluster: RecordedCluster, progress: Progress) -> None:
    """The running members have all writes, take another, agree, and suspect no corruption."""
    for member in cluster:
        _check_writes(cluster, member, progress)
    put = cluster.call(cluster["n1"], PUT, rpc_pb2.PutRequest(key=b"x", value=bytes(9000)))
    for member in cluster:
        cluster.call(member, RANGE, rpc_pb2.RangeRequest(key=b"x"))  # waits until it has the put
    request = rpc_pb2.HashKVRequest(revision=put.header.revision)
    wait_until(  # a compaction may still be removing records
        lambda: len({cluster.call(member, HASH_KV, request).hash for member in cluster}) == 1,
        "equal hashes",
        pause=0.1,
    )
    alarms = cluster.call(cluster["n1"], ALARM).alarms
    assert not alarms, f"alarms are raised: {alarms}"
    for member in cluster:
        line = re.search(r".*(is corrupt|inconsistency).*", member.messages())
        assert not line, f"{member.name} logs: {line[0]}"


def _check_writes(cluster: RecordedCluster, member: Member, progress: Progress) -> None:
    """A member has every acknowledged transaction, and no part of any other."""
    reply = cluster.call(member, RANGE, ALL_KEYS)
    counts = {kv.key.decode(): kv.version for kv in reply.kvs if b"/" not in kv.key}
    for writer, acknowledged in progress.writes.items():
        count = counts.get(writer, 0)
        assert count >= acknowledged, (
            f"{member.name} has lost writes {count + 1} to {acknowledged} of {writer}"
        )
    assert reply.header.revision >= progress.revision, (
        f"{member.name} went back from revision {progress.revision} to {reply.header.revision}"
    )
    found = {(kv.key, kv.value) for kv in reply.kvs if b"/" in kv.key}
    wanted = {pair for each in counts.items() for pair in pairs_after(*each).items()}
    wrong = sorted({key for key, _ in found ^ wanted})
    assert not wrong, f"{member.name} has wrong or missing values of {wrong}"
