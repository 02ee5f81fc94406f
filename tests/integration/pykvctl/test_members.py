"""Replays transcripts of whole clusters: members come and go, the leadership moves.

IDs and ports of a run are told as those of the transcript; lists of members, whose order follows
from the IDs, are compared in the order of their URLs.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

from pykvctl.errors import ExitCode
from tests.harness import Failure, wait_until
from tests.harness.methods import STATUS
from tests.integration.cluster.cluster import QUICK, Cluster, Member, clustered
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.normalise import masked_port, recorded, replayed
from tests.integration.pykvctl.runner import Runner, run_cli
from tests.integration.pykvctl.transcript import Outcome, Step, read_transcript

#: Client and peer ports of the transcripts.
GOLDEN_PORTS = {"n1": (32379, 32380), "n2": (32479, 32480), "n3": (32579, 32580)}
GOLDEN_IDS = {"n1": 0xF96B36EF9C15ECEC, "n2": 0xCC315B278538BCA3, "n3": 0x6BE344190174BF95}
GOLDEN_CLUSTER_OF_ONE = 0x103F9F80A6D16125
GOLDEN_CLUSTER_OF_THREE = 0xEEFEA68314B2320D

# Steps that are not replayed, and why.
LEFT_OUT = {
    r"^timeout": "ends by a signal, which test_process.py tests",
    r"\| od -An -v": "IDs cannot be told in a dump of bytes",
    r"endpoint health --command-timeout=1s": "3.6 does not repeat what a learner has refused",
    r"member bogus$": "fails here: in test_typing_mistakes.py",
    r"alarm list": "no deadline of 3.5 is told so",
    r"fields --hex": "3.6 prints other IDs in hexadecimal than 3.5",
}
#: Refusals that pass: a member has to be connected for a while first, or the machine is busy.
PASSING = ("unhealthy cluster", "in sync with leader", "context deadline exceeded")
#: Commands that list members, and see a change a moment later on one than on another.
LOOKING = re.compile(r"etcdctl (--\S+ )?(member list|endpoint|defrag)")
#: Precedes a list of members where no majority can confirm it.
ALONE = re.compile(r"What follows comes from \S+ alone and may be old\.$")
#: What 3.6 words otherwise.
NEWER = (
    (" added as learner to ", " added to "),
    ('"clientURLs":', '"clientURLS":'),
    ("FailedPrecondition desc = etcdserver: rpc not", "Unavailable desc = etcdserver: rpc not"),
)
#: For what is refused in any case, or in vain however long one waits.
SHORT = " --command-timeout=400ms"
SETTLE_S = 60.0


class Replay:
    """Replays transcripts against a cluster, carrying IDs from step to step."""

    def __init__(self, cluster: Cluster, folder: Path, endpoints: Iterable[str]) -> None:
        self.cluster = cluster
        self.endpoints = ",".join(cluster[name].endpoint for name in endpoints)
        self.runner = Runner(folder, {})
        #: Recorded IDs by the IDs of this run.
        self.ids: dict[int, int] = {}

    def know(self, names: Iterable[str], golden_cluster: int) -> None:
        """Running members and their cluster stand for those of the transcript."""
        for name in names:
            status = self.cluster[name].call(STATUS)
            self.ids[status.header.member_id] = GOLDEN_IDS[name]
            self.ids[status.header.cluster_id] = golden_cluster

    def check(self, step: Step) -> None:
        """Run a step and compare; what may come a moment later is waited for."""
        command = self._adapt(step)
        self._set_environment(command)
        expected = comparable(step.outcome, step.command, recorded)
        got = expected

        def settled() -> bool:
            nonlocal got
            outcome = self.runner.run(command)
            self._learn(step.outcome, outcome)
            got = comparable(self._to_golden(outcome), step.command, replayed)
            return got == expected or not (LOOKING.match(step.command) or passes(got))

        try:
            wait_until(settled, "the answer of the transcript", SETTLE_S, pause=0.2)
        except AssertionError:
            assert got == expected, f"step {step.number}: {command}"
        assert got == expected, f"step {step.number}: {command}"

    def _set_environment(self, command: str) -> None:
        environ = environment(self.cluster["n1"]) | {"ETCDCTL_ENDPOINTS": self.endpoints}
        if "--endpoints" in command:
            del environ["ETCDCTL_ENDPOINTS"]
        self.runner.environ = environ

    def _adapt(self, step: Step) -> str:
        """The command with this run's ports and IDs and with shorter waits."""
        command = re.sub(r"\$\(.*\)", f"{GOLDEN_IDS['n1']:x}", step.command)
        if step.outcome.status == ExitCode.ERROR:
            command = re.sub(r" --command-timeout=\S+", "", command) + SHORT
        for ours, golden in self.ids.items():
            command = command.replace(f"{golden:x}", f"{ours:x}")
        for name, member_ports in self._ports():
            for golden_port, port in zip(GOLDEN_PORTS[name], member_ports, strict=True):
                command = command.replace(f":{golden_port}", f":{port}")
        return command

    def _ports(self) -> list[tuple[str, tuple[int, int]]]:
        return [(member.name, (member.client_port, member.peer_port)) for member in self.cluster]

    def _to_golden(self, outcome: Outcome) -> Outcome:
        stdout = [self._line_to_golden(line) for line in outcome.stdout]
        stderr = [self._line_to_golden(line) for line in outcome.stderr]
        return Outcome(stdout, stderr, outcome.status)

    def _line_to_golden(self, line: str) -> str:
        for ours, golden in self.ids.items():
            # Only sentences that begin with a member pad shorter IDs.
            line = re.sub(rf"^(Member|Member .* cluster) +{ours:x}\b", rf"\1 {golden:x}", line)
            line = line.replace(f"{ours:x}", f"{golden:x}").replace(str(ours), str(golden))
        for name, member_ports in self._ports():
            for golden_port, port in zip(GOLDEN_PORTS[name], member_ports, strict=True):
                line = masked_port(line, port, golden_port)
        return line

    def _learn(self, expected: Outcome, outcome: Outcome) -> None:
        """Note the ID of a member that a step has added."""
        for pattern, base in ((r"^Member +([0-9a-f]+) added ", 16), (r'"member":{"ID":(\d+)', 10)):
            before = re.search(pattern, "".join(expected.stdout[:1]))
            after = re.search(pattern, "".join(outcome.stdout[:1]))
            if before and after:
                self.ids[int(after[1], base)] = int(before[1], base)


def passes(outcome: Outcome) -> bool:
    """Whether this is a refusal that does not last."""
    return any(text in line for text in PASSING for line in outcome.stderr)


def comparable(outcome: Outcome, command: str, normalise: Any) -> Outcome:
    """Without what depends on the order of IDs, on which member answers, and on retries."""
    stdout = [with_sorted_lists(line) for line in outcome.stdout]
    stderr = [line for line in outcome.stderr if not ALONE.match(line)]
    if len(stderr) < len(outcome.stderr):
        stdout = []  # etcdctl shows nothing without a majority.
    for newer, older in NEWER:
        stdout = [line.replace(newer, older) for line in stdout]
        stderr = [line.replace(newer, older) for line in stderr]
    outcome = normalise(Outcome(stdout, stderr, outcome.status), command)
    stdout = sorted(outcome.stdout) if LOOKING.match(command) else outcome.stdout
    stdout = [re.sub(r'("member_id":|"MemberID" : )"?\w+"?', r"\1M", line) for line in stdout]
    stderr = [line for line in outcome.stderr if not line.startswith("[previous line")]
    return replace(outcome, stdout=stdout, stderr=list(dict.fromkeys(stderr)))


def with_sorted_lists(line: str) -> str:
    """A line of json or of settings whose lists of members are in the order of their URLs."""
    if line.startswith("ETCD_INITIAL_CLUSTER="):
        return ",".join(sorted(line.partition("=")[2].strip('"').split(",")))
    if not line.startswith(("{", "[{")):
        return line
    answer = json.loads(line)
    if isinstance(answer, list):
        answer.sort(key=lambda item: str(item.get("Endpoint") or item.get("endpoint")))
    elif "members" in answer:
        answer["members"].sort(key=lambda member: str(member["peerURLs"]))
    return json.dumps(answer, separators=(",", ":"))


def steps(name: str) -> list[Step]:
    """The steps of a transcript that are replayed."""
    return [
        step
        for step in read_transcript(name)
        if not any(re.search(pattern, step.command) for pattern in LEFT_OUT)
    ]


def start_when_listed(cluster: Cluster, step: Step) -> None:
    """Start a member at the step that sees it started for the first time."""
    for name in ("n2", "n3"):
        if any(f", started, {name}, " in line for line in step.outcome.stdout):
            member = cluster[name]
            if not member.running:
                known = [*cluster.running, member]
                member.initial_cluster = ",".join(f"{m.name}={m.peer_url}" for m in known)
                member.start()


def test_adding_promoting_and_removing_members_matches_etcdctls_transcript(tmp_path: Path) -> None:
    """From one member to three, by way of a learner, and back."""
    with clustered(("n1",), (*QUICK, "--initial-cluster-token=golden")) as cluster:
        cluster["n1"].start()
        for name in ("n2", "n3"):
            cluster.newcomer(name)
        replay = Replay(cluster, tmp_path, ["n1"])
        replay.know(["n1"], GOLDEN_CLUSTER_OF_ONE)
        for step in steps("23-member.txt"):
            start_when_listed(cluster, step)
            replay.check(step)
            if "member remove 4b56d613d0328eaa" in step.command and step.outcome.status == 0:
                assert cluster["n3"].wait_exit() == 0


def test_endpoint_and_move_leader_commands_on_three_members_match_etcdctls_transcripts(
    tmp_path: Path,
) -> None:
    """A cluster is looked at, its leader is chosen, its members stop and start."""
    with clustered() as cluster:
        cluster.start()
        leader = cluster.leader()
        if leader.name != "n3":
            environ = environment(leader)
            assert run_cli(["move-leader", f"{cluster['n3'].id:x}"], environ)[2] == 0
        replay = Replay(cluster, tmp_path, GOLDEN_IDS)
        replay.know(GOLDEN_IDS, GOLDEN_CLUSTER_OF_THREE)
        for step in (*steps("20-cluster-endpoints.txt"), *steps("21-move-leader.txt")):
            # etcdctl refuses several endpoints there; test_snapshot_source.py has our choice.
            if "snapshot save" not in step.command:
                replay.check(step)
        # The last step reads what was written in vain: it may have been, or may not.
        for step in steps("22-cluster-failures.txt")[:-1]:
            before_failure_step(cluster, step.number)
            replay.check(step)


def before_failure_step(cluster: Cluster, number: int) -> None:
    """What the remarks of the transcript about failures tell to do before a step."""
    if number == 2:
        cluster["n3"].stop()
    elif number == 10:
        cluster["n2"].stop()
        # A leader that has not noticed yet would keep what it is asked to write for later.
        wait_until(lambda: not has_leader(cluster["n1"]), "n1 to be without a leader")
    elif number == 21:
        cluster["n2"].start()
        cluster.leader()


def has_leader(member: Member) -> bool:
    """Whether a member knows of a leader."""
    status = member.status()
    return not isinstance(status, Failure) and status.leader != 0
