"""Real runs of `ETCDCTL_API=2 etcdctl` against etcd 3.4, typed again with this server."""

import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import pykvd
from pykvd.pb import rpc_pb2
from pykvd.store.auth.v2_auth import V2_ENABLED
from tests.harness import PYKVD, Server, running, wait_until
from tests.harness.methods import MOVE_LEADER
from tests.integration.cluster.cluster import Cluster, clustered
from tests.integration.pykvctl.normalise import masked_port
from tests.integration.pykvctl.transcript import Outcome, Step, outcome_of, read_transcript
from tests.integration.v2.exchanges import ask

GOLDEN = Path(__file__).parent / "golden"
pytestmark = [
    pytest.mark.etcd,
    pytest.mark.long,
    pytest.mark.skipif(not Path("/usr/bin/etcdctl").exists(), reason="etcdctl is not installed"),
]
#: What etcdctl prints of itself.
USAGE = re.compile(r"^\[usage text of ")
STAMP = re.compile(r'"expiration":"[^"]*"')
#: The key that lives longer here than when this was recorded; see `type_again`.
LASTING = re.compile(r',{"key":"/withttl"[^}]*}')
#: What no two runs have in common: IDs, times, Raft's indexes, and how often etcdctl looked.
VARYING = [
    re.compile(each)
    for each in (
        r'(?<=cas": )\d+',
        r'(?<="id":)("[0-9a-f]+"|\d+)',
        r'(?<="leader":)"[0-9a-f]+"',
        r'(?<="ttl":)\d\d+',
        r'(?<=[tT]ime":)"[^"]*"',
        r"(?<=X-Raft-Index: )\d+",
        r"(?<=X-Etcd-Cluster-Id: )\w+",
    )
]
INDEX = re.compile(r"(?<=[iI]ndex\":)\d+|(?<=Index: )\d+|(?<=_INDEX=)\d+|(?<=queue/)\d{20}|^\d\d$")


@contextmanager
def serving() -> Iterator[Server]:
    peer = "http://127.0.0.1:32380"
    flags = ("--name=v1", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=v1={peer}")
    with running(PYKVD, ["--enable-v2", "--bcrypt-cost=4", "--cors=*", *flags]) as server:
        yield server


def type_again(server: Server, command: str) -> Outcome:
    ends = command.endswith("--ttl 5")
    # A key that expired sooner or later than when this was recorded would shift all indexes.
    return typed(_to_ports(server, command) + "00" * ends, server.url)


def typed(command: str, endpoints: str) -> Outcome:
    environ = os.environ | {"ETCDCTL_API": "2"}
    if not re.search(r"-C |--peers|--endpoint |PEERS=", command):  # which it would hide
        environ["ETCDCTL_ENDPOINTS"] = endpoints
    done = subprocess.run(
        ["bash", "-c", command],
        check=False,
        capture_output=True,
        env=environ,
        stdin=subprocess.DEVNULL,
        timeout=60,
    )
    return outcome_of(done.stdout, done.stderr, done.returncode)


def _to_ports(server: Server, command: str) -> str:
    command = command.replace("32380/members", f"{server.peer_port}/members")
    return command.replace("32379", str(server.client_port))


def comparable(server: Server, step: Step, outcome: Outcome) -> tuple[list[str], list[str], int]:
    """Lines without this run's port and member; those of directories come in any order."""
    lines = []
    for line in outcome.stdout:
        line = STAMP.sub("", masked_port(line, server.client_port))
        line = re.sub(r"^(member )?[0-9a-f]{14,16}\b", r"\1ID", line)
        for varying in VARYING:
            line = varying.sub("N", line)
        lines.append(line)
    if " ls" in step.command and "--sort" not in step.command:
        lines = [",".join(sorted(re.split(r"[,{}\[\]]", line))) for line in sorted(lines)]
    if "/v2/keys/?recursive" in step.command:  # keys of all files, whose indexes differ by more
        lines = [LASTING.sub("", INDEX.sub("N", line)) for line in lines]
    if "/v2/stats/store" in step.command:  # etcd's counts what it does for itself
        lines = [re.sub(r"\d+", "N", line) for line in lines]
    if "exec-watch --after-index" in step.command:  # its programs run side by side
        lines.sort()
    errors = [masked_port(line, server.client_port) for line in outcome.stderr]
    errors = [re.sub(r"\b[0-9a-f]{14,16}\b", "ID", line) for line in errors]
    return lines, errors, outcome.status


def shifted(outcome: Outcome, by: int) -> Outcome:
    """With indexes of keys that are greater by so much, and keys that are made of them."""

    def shift(found: re.Match[str]) -> str:
        return f"{int(found[0]) + by:0{len(found[0])}}"

    return replace(outcome, stdout=[INDEX.sub(shift, line) for line in outcome.stdout])


#: In the order in which they were recorded, for their keys go on; and the index at the beginning
#: where it matters. A key had expired before the third, and etcd's counts changes of users too.
NAMES = {
    "01-keys": None,
    "02-output": None,
    "03-watch": 44,
    "04-members-single": None,
    "05-auth": None,
    "06-http": 85,
}


def test_v2_etcdctl_prints_what_it_printed_against_etcd(subtests: pytest.Subtests) -> None:
    with serving() as server:
        for name, index in NAMES.items():
            now = int(ask(server, "GET", "/v2/keys/").index)
            replay(server, name, 0 if index is None else index - now, subtests)


def replay(server: Server, name: str, behind: int, subtests: pytest.Subtests) -> None:
    for step in read_transcript(str(GOLDEN / f"{name}.txt")):
        # Health and version are those of etcd 3.6.
        asks_none = re.search(r"help|http://127.0.0.1:1\b|/(health|version)$", step.command)
        if asks_none or any(USAGE.match(line) for line in step.outcome.stdout):
            continue
        if step.command == "etcdctl auth enable":
            # pykvd refuses that without v3 auth, but serves a store in that state. etcd also
            # creates the role guest, with these permissions.
            assert typed(step.command, server.url).status == 1
            typed("etcdctl role add guest", server.url)
            typed("etcdctl role grant guest --path '/*' --readwrite", server.url)
            with pykvd.Client(server.endpoint, timeout=60) as client:
                client.put(V2_ENABLED, "true")
            continue
        with subtests.test(msg=step.command, number=step.number):
            again = shifted(type_again(server, step.command), behind)
            assert comparable(server, step, again) == comparable(server, step, step.outcome)


#: Members of the recorded cluster: port of the client URL, and ID.
PORTS = {"n1": 32379, "n2": 32479, "n3": 32579}
IDS = {"n1": "f96b36ef9c15ecec", "n2": "cc315b278538bca3", "n3": "6be344190174bf95"}
ADDED = "567f1a0b2c903b19"
#: Who was stopped before a step, by its number.
STOPPED = {12: ["n3"], 15: ["n2"], 21: ["n1"]}


def test_v2_etcdctl_on_a_cluster_prints_what_it_printed_against_etcd(
    subtests: pytest.Subtests,
) -> None:
    with clustered(flags=["--enable-v2"]) as cluster:
        cluster.start()
        lead_to(cluster, "n3")
        names = {str(each.client_port): str(PORTS[each.name]) for each in cluster}
        names |= {str(each.peer_port): str(PORTS[each.name] + 1) for each in cluster}
        names |= {f"{each.id:x}": IDS[each.name] for each in cluster}
        endpoints = ",".join(each.url for each in cluster)
        for step in read_transcript(str(GOLDEN / "07-cluster.txt")):
            for name in STOPPED.get(step.number, ()):
                cluster[name].stop()
                if name == "n3":
                    lead_to(cluster, "n2")
            command = step.command
            for here, there in names.items():
                command = command.replace(there, here)
            again = typed(command, endpoints)
            while "member add" in command and again.status:
                # It may be done once all have caught up.
                time.sleep(0.1)
                again = typed(command, endpoints)
            if "member add" in command:
                names[re.findall(r"ID (\w+)", again.stdout[0])[0]] = ADDED
            with subtests.test(msg=step.command, number=step.number):
                assert told(again, names) == told(step.outcome, {})


def lead_to(cluster: Cluster, name: str) -> None:
    """Have this member lead, as when the transcript was made."""
    leader = cluster.leader()
    if leader.name != name:
        leader.call(MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=cluster[name].id))
        wait_until(lambda: cluster.leader().name == name, f"{name} to lead")


def told(outcome: Outcome, names: dict[str, str]) -> tuple[list[str], list[str], int]:
    """The lines in any order, as are the members and the endpoints that etcdctl tries."""

    def parts(lines: list[str]) -> list[str]:
        text = "\n".join(lines)
        for here, there in names.items():
            text = text.replace(here, there)
        pieces = re.split(r'\n|,|"|(?:; )?error #\d: ', text)
        return sorted(filter(None, pieces))

    return parts(outcome.stdout), parts(outcome.stderr), outcome.status
