"""A cluster whose members and tools run with the recorder, each on a disk of its own."""

import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from tests.harness import PYKVD, Failure, wait_until
from tests.harness.methods import Method, Reply, Request
from tests.integration.cluster.cluster import QUICK, Cluster, Member
from tests.integration.discovery.processes import Seeker
from tests.integration.power.journal import Journal, Op

#: A few writes are enough to release the log, to need a snapshot, and to compact in several steps.
SMALL = ("--snapshot-count=10", "--snapshot-catchup-entries=5", "--compaction-batch-limit=10")
CALL_TIMEOUT = 20.0
LEARNER = Failure("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner")


class RecordedCluster(Cluster):
    def __init__(self, home: Path, names: Sequence[str], recorder: Path, sync_ms: int) -> None:
        self._root = home.resolve() / "disks"
        self._recorder = recorder
        self._sync_ms = sync_ms
        self.journal = Journal(home / "journal")
        self.disks = {name: self._root / name for name in (*names, "admin", "archive")}
        for top in self.disks.values():
            top.mkdir(parents=True)
        super().__init__(home, names, (*QUICK, *SMALL))

    def make_member(self, name: str) -> Member:
        member = Seeker(name, self.home / name, self.flags, PYKVD, "http")
        member.data = self.disks[name] / "data"
        return member

    def _python(self, die_after: int = 0) -> tuple[str, ...]:
        return (
            "env",
            f"LD_PRELOAD={self._recorder}",
            f"POWER_ROOT={self._root}",
            f"POWER_JOURNAL={self.journal.path}",
            f"POWER_SYNC_MS={self._sync_ms}",
            f"POWER_DIE_AFTER={die_after}",
            sys.executable,
        )

    def run_python(self, *arguments: str | Path) -> None:
        """Run a recorded program, which must succeed."""
        command = [*self._python(), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    def spawn(self, member: Member, *flags: str, die_after: int = 0) -> None:
        """Start a recorded member; it is killed after `die_after` changes of names."""
        member.kind = replace(PYKVD, command=(*self._python(die_after), "-m", "pykvd"))
        member.flags = (*self.flags, *flags)
        member.spawn()

    def spawn_unrecorded(self, member: Member) -> None:
        member.kind, member.flags = PYKVD, self.flags
        member.spawn()

    def kill(self, member: Member) -> None:
        with self.journal.locked():
            member.kill()

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        """A part of a scenario in which the power may be cut; each has another name."""
        self.journal.note(Op.PHASE_BEGIN, name)
        yield
        self.journal.note(Op.PHASE_END, name)

    def call(
        self, member: Member, method: Method[Request, Reply], request: Request | None = None
    ) -> Reply:
        """Wait until a member serves a request; fails at once if any member ends by itself."""
        reply = None

        def served() -> bool:
            nonlocal reply
            for each in self:
                if each.process and not each.running:
                    last = each.messages().splitlines()[-1:]
                    raise AssertionError(f"{each.name} ends with {each.wait_exit()}: {last}")
            reply = member.ask(method, request, CALL_TIMEOUT)
            return not is_unavailable(reply) and reply != LEARNER

        wait_until(served, f"{member.name} to serve {method.path}", pause=0.05)
        assert not isinstance(reply, Failure), f"{member.name} refuses {method.path}: {reply}"
        return reply


def is_unavailable(reply: object) -> bool:
    """Whether a start, a stop or an election explains the reply."""
    return isinstance(reply, Failure) and reply.code in {"UNAVAILABLE", "DEADLINE_EXCEEDED"}
