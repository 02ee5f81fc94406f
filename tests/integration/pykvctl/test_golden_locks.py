"""Replays the transcripts of lock and elect.

Each call is a process. Where a transcript waits for some seconds, the replay waits for what was to
happen in that time: a line of output, or keys below the name.
"""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.harness import PYKVD, Server, kind_from_environment, running, wait_until
from tests.integration.pykvctl.conftest import GOLDEN_IDS, environment
from tests.integration.pykvctl.normalise import recorded, replayed
from tests.integration.pykvctl.replaying import WAIT_S, Live, start_at_revision
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.transcript import Outcome, Step, read_transcript

# Steps that pykvctl does not have, and why.
NOT_OURS = {
    r"^etcdctl get --prefix mylock --keys-only$": "below: pykvctl gives the lock back",
    r"elect -l nobody$": "below: nothing tells when it has begun to listen",
}
_TIMED = re.compile(r"timeout --preserve-status -s (?P<signal>\w+) [\d.]+ etcdctl (?P<words>.*)")


class Replay:
    """A server, and the drivers of steps."""

    def __init__(self, server: Server) -> None:
        self.environ = environment(server)
        self._started: list[Live] = []

    def start(self, command: str) -> Live:
        """Start one call."""
        script = f"printf '%s\\0' {command.removeprefix('etcdctl ')}"
        expanded = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
        words = [os.fsdecode(word) for word in expanded.split(b"\0")[:-1]]
        self._started.append(Live(words, self.environ))
        return self._started[-1]

    def end(self) -> None:
        """Kill what a failed test has left running."""
        for live in self._started:
            if live.process.poll() is None:
                live.process.kill()
                live.finish()

    def keys(self, name: str) -> int:
        """How many contend for a name."""
        out, _, _ = run_cli(["get", "--prefix", f"{name}/", "--keys-only"], self.environ)
        return out.count(b"/")

    def wait_keys(self, name: str, count: int) -> None:
        """Wait until so many contend."""
        wait_until(lambda: self.keys(name) == count, f"{count} keys of {name}", WAIT_S)

    def revoke_newest(self) -> None:
        """End the lease granted last, as another client might."""
        out, _, _ = run_cli(["lease", "list"], self.environ)
        assert run_cli(["lease", "revoke", out.split()[-1].decode()], self.environ)[2] == 0

    def run(self, step: Step) -> Outcome:
        """Run a step that consists of one call."""
        command = step.command
        if command.startswith("sleep 4; "):
            self.wait_keys("mylock", 0)
            command = command.partition("; ")[2]
        if "lease revoke" in command:
            live = self.start(command.rpartition(" & ")[2])
            live.wait_lines(len(step.outcome.stdout))
            self.revoke_newest()
            return live.finish()
        timed = _TIMED.fullmatch(command)
        live = self.start(timed["words"] if timed else command)
        if timed and step.outcome.stdout:
            live.wait_lines(len(step.outcome.stdout))
            live.send(signal.Signals[f"SIG{timed['signal']}"])
        return live.finish()


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with running(kind_from_environment("PYKVCTL_TEST_SERVER", PYKVD), GOLDEN_IDS) as started:
        yield started


@pytest.fixture
def replay(server: Server, tmp_path: Path) -> Iterator[Replay]:
    """A replay whose programs find pykvctl under the name of etcdctl."""
    shim = tmp_path / "etcdctl"
    shim.write_text(f'#!/bin/sh\nexec {sys.executable} -m pykvctl "$@"\n')
    shim.chmod(0o755)
    replay = Replay(server)
    replay.environ["PATH"] = f"{tmp_path}:{replay.environ['PATH']}"
    yield replay
    replay.end()


def without_leases(outcome: Outcome) -> Outcome:
    """An outcome without the IDs of leases, also where they are parts of keys."""
    patterns = [
        (r"/[0-9a-f]{14,16}\b", "/LEASE"),
        (r'"key":"[^"]+"', '"key":K'),
        (r'"lease":\d+', '"lease":L'),
        (r'"Lease" : \d+', '"Lease" : L'),
    ]
    stdout = outcome.stdout
    for pattern, text in patterns:
        stdout = [re.sub(pattern, text, line) for line in stdout]
    return replace(outcome, stdout=stdout)


def check(step: Step, actual: Outcome) -> None:
    """Compare with what was recorded."""
    expected = without_leases(recorded(step.outcome, step.command))
    if step.command.endswith("-- etcdctl get --prefix mylock"):
        # The key of pykvctl's lock names its holder, where etcdctl's is empty.
        assert re.fullmatch(r".+ pid \d+ [0-9a-f]{16}", actual.stdout[1])
        actual.stdout[1] = ""
    assert without_leases(replayed(actual, step.command)) == expected


def single_calls(name: str) -> list[Step]:
    """The steps of a transcript in which only one lock or election is under way."""
    return [
        step
        for step in read_transcript(name)
        if not re.search(r"(lock|elect) .* & ", step.command)
        and not any(re.search(pattern, step.command) for pattern in NOT_OURS)
    ]


@pytest.mark.parametrize(
    ("name", "revision"), [("17-lock.txt", 1), ("18-elect.txt", 43)], ids=["lock", "elect"]
)
def test_replayed_lock_and_elect_transcripts_give_the_same_output_and_status(
    server: Server, replay: Replay, name: str, revision: int, subtests: pytest.Subtests
) -> None:
    start_at_revision(server, revision)
    steps = single_calls(name)
    assert len(steps) > 8
    for step in steps:
        with subtests.test(msg=step.command, number=step.number):
            check(step, replay.run(step))
    assert replay.keys("") == 0


def step_like(name: str, pattern: str) -> Step:
    """The step of a transcript whose command matches."""
    [step] = [each for each in read_transcript(name) if re.search(pattern, each.command)]
    return step


def test_the_lock_command_releases_the_lock_when_printing_its_key_fails(replay: Replay) -> None:
    """etcdctl leaves it to the lease."""
    assert replay.start("lock mylock -w table").finish().status == 4
    assert replay.keys("mylock") == 0


def test_a_second_lock_command_waits_until_the_first_has_finished(
    replay: Replay, tmp_path: Path
) -> None:
    step = step_like("17-lock.txt", r"lock mylock sleep 1 & ")
    gate = tmp_path / "gate"
    first = replay.start(f"lock second -- sh -c 'until [ -e {gate} ]; do sleep 0.02; done'")
    replay.wait_keys("second", 1)
    second = replay.start("lock second echo second")
    replay.wait_keys("second", 2)
    assert second.out == b""
    gate.touch()
    assert first.finish().status == 0
    check(step, second.finish())


INTERRUPTED_IN_GRPC = """
import runpy, signal, grpc._channel
import pykvd.client.wire.blocking as blocking, pykvd.client.wire.grpcio as grpcio
blocking.BlockingTransport = grpcio.GrpcioTransport  # as behind a proxy
# At this point grpcio has registered a stream, but has not started the thread that ends it.
grpc._channel._run_channel_spin_thread = lambda _state: signal.raise_signal(signal.SIGINT)
runpy.run_module("pykvctl", run_name="__main__")
"""


def test_a_signal_while_the_lock_command_opens_a_stream_exits_with_context_canceled(
    replay: Replay,
) -> None:
    replay.start("lock opens").wait_lines(1)
    command = [sys.executable, "-c", INTERRUPTED_IN_GRPC, "lock", "--ttl=600", "opens"]
    ended = subprocess.run(
        command, env=replay.environ, capture_output=True, timeout=WAIT_S, check=False
    )
    assert (ended.returncode, ended.stderr) == (1, b"Error: context canceled\n")
    assert replay.keys("opens") == 1


def test_sigint_while_waiting_for_a_lock_deletes_the_waiters_key(replay: Replay) -> None:
    step = step_like("17-lock.txt", r"lock mylock sleep 3 & ")
    first = replay.start("lock waits")
    first.wait_lines(1)
    second = replay.start("lock waits echo second")
    replay.wait_keys("waits", 2)
    second.send(signal.SIGINT)
    # The status of the recorded step is that of `wait`; api.md tells the client's own.
    check(step, replace(second.finish(), status=0))
    replay.wait_keys("waits", 1)
    first.send(signal.SIGTERM)
    assert first.finish().status == 0
    assert replay.keys("waits") == 0


def test_elect_listen_prints_each_successive_leader(replay: Replay) -> None:
    step = step_like("18-elect.txt", r"elect --listen myelection")
    observer = replay.start("elect --listen follows")
    first = replay.start("elect follows leaderA")
    first.wait_lines(2)
    observer.wait_lines(2)
    second = replay.start("elect follows leaderB")
    replay.wait_keys("follows", 2)
    first.send(signal.SIGINT)
    assert first.finish().status == 0
    second.wait_lines(2)
    observer.wait_lines(4)
    observer.send(signal.SIGINT)
    second.send(signal.SIGTERM)
    assert second.finish().status == 0
    seen = observer.finish()
    assert seen.status == 0
    lines = [line.replace("follows/", "myelection/") for line in seen.stdout]
    check(step, replace(seen, stdout=lines))


def test_sigint_while_campaigning_in_elect_deletes_the_candidates_key(replay: Replay) -> None:
    first = replay.start("elect withdraws A")
    first.wait_lines(2)
    second = replay.start("elect withdraws B")
    replay.wait_keys("withdraws", 2)
    second.send(signal.SIGINT)
    assert second.finish() == Outcome([], ["Error: context canceled"], 1)
    first.send(signal.SIGINT)
    assert first.finish().status == 0
    assert replay.keys("withdraws") == 0
