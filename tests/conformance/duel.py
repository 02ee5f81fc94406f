"""Play the same steps on two servers at once, find the first difference, and shrink the list."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import reduce

from tests.conformance.compare import difference
from tests.conformance.play import Answer, Player
from tests.conformance.steps import Step
from tests.harness import PYKVD, Client, Kind, Server, methods, newest_etcd, running

BATCH = 100
PATIENCE = 5.0
#: While shrinking, most of the time would be spent waiting for what never comes.
SHRINKING_PATIENCE = 1.0
SHOWN = 30
#: Hashing as it is by default takes most of the time of a run with users.
#: From this release of etcd on no rules about older ones are needed.
SAME_RELEASE = (3, 6)
QUICK_HASHES = "--bcrypt-cost=4"


@dataclass(frozen=True)
class Mismatch:
    """The first step whose answers differ, and both answers as text."""

    index: int
    text: str


class Duel:
    """Two servers (reference first) that get the same steps."""

    def __init__(
        self,
        reference: Client,
        subject: Client,
        same_release: bool = False,
        patience: float = PATIENCE,
        rules: Sequence[Callable[[Answer, Answer], tuple[Answer, Answer]]] = (),
    ) -> None:
        """`rules` adjust both answers where the subject is allowed to differ."""
        self.rules = rules
        self.players = (Player(reference, patience), Player(subject, patience, streams=True))
        self.same_release = same_release

    def play(self, steps: Sequence[Step]) -> Mismatch | None:
        """The first mismatch of the list. After one the two servers are no longer comparable."""
        end = 0
        while (start := end) < len(steps):
            end += BATCH
            # A short lease would expire while its side waits for the other.
            while end < len(steps) and getattr(steps[end - 1], "method", None) is methods.GRANT:
                end += 1
            batch = steps[start:end]
            for index, answers in enumerate(zip(*self._both(batch), strict=True)):
                one, other = reduce(lambda both, rule: rule(*both), self.rules, answers)
                if (text := difference(one, other, self.same_release)) is not None:
                    return Mismatch(start + index, text)
        return None

    def close(self) -> None:
        """End the streams of both sides."""
        for player in self.players:
            player.close()

    def _both(self, batch: Sequence[Step]) -> list[list[Answer]]:
        """Each side answers in a thread of its own: neither waits for the other between steps."""
        answers: list[list[Answer]] = [[], []]
        errors: list[Exception] = []

        def run(side: int) -> None:
            try:
                answers[side] = self.players[side].play(batch)
            except Exception as error:  # noqa: BLE001 - raised again by the caller's thread
                error.add_note(f"on the {('reference', 'subject')[side]}")
                errors.append(error)

        threads = [threading.Thread(target=run, args=(side,)) for side in (0, 1)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        for error in errors:
            raise error
        return answers


def slow_sweeps(kind: Kind) -> Sequence[str]:
    """Have what a compaction removes be removed over many of the following steps."""
    if kind != PYKVD and newest_etcd()[0] < SAME_RELEASE:
        return ("--experimental-compaction-batch-limit=1",)
    return ("--compaction-batch-limit=1", "--compaction-sleep-interval=20ms")


@contextmanager
def fresh_duel(reference: Kind, subject: Kind, patience: float = PATIENCE) -> Iterator[Duel]:
    """Two fresh servers and a duel between them."""
    with ExitStack() as stack:
        servers: list[Server] = [
            stack.enter_context(running(kind, [QUICK_HASHES, *slow_sweeps(kind)]))
            for kind in (reference, subject)
        ]
        clients = [stack.enter_context(Client(server.endpoint)) for server in servers]
        same = reference == subject or newest_etcd()[0] >= SAME_RELEASE
        duel = Duel(clients[0], clients[1], same, patience)
        stack.callback(duel.close)
        yield duel


def shrink(
    steps: Sequence[Step], fails: Callable[[Sequence[Step]], bool], seconds: float
) -> list[Step]:
    """A shorter list that still fails: chunks are left out, large to single, until time is up."""
    deadline = time.monotonic() + seconds
    best = list(steps)
    size = len(best) // 2
    while size >= 1:
        start = 0
        while start < len(best):
            if time.monotonic() > deadline:
                return best
            candidate = best[:start] + best[start + size :]
            if candidate and fails(candidate):
                best = candidate
            else:
                start += size
        size //= 2
    return best


def explain(
    reference: Kind, subject: Kind, steps: Sequence[Step], found: Mismatch, seconds: float = 40.0
) -> str:
    """The shortest list that fails on fresh servers; the recent steps if it never does."""

    def first(candidate: Sequence[Step]) -> Mismatch | None:
        with fresh_duel(reference, subject, SHRINKING_PATIENCE) as duel:
            return duel.play(candidate)

    upto = list(steps[: found.index + 1])
    if first(upto) is None:
        recent = _numbered(upto[-SHOWN:])
        return f"differs after (not on fresh servers):\n{recent}\n{found.text}"
    small = shrink(upto, lambda candidate: first(candidate) is not None, seconds)
    again = first(small) or found
    return f"differs on fresh servers after:\n{_numbered(small)}\n{again.text}"


def _numbered(steps: Sequence[Step]) -> str:
    return "\n".join(f"  {number}. {step}" for number, step in enumerate(steps, 1))
