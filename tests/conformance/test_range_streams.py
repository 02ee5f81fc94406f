"""RangeStream answers as Range does, at old revisions and while compactions are swept up.

Needs no etcd: the server is compared with itself.
"""

import os
import random

import pytest

from tests.conformance.generate import unary_episode
from tests.conformance.play import STREAM_DIFFERS, Player
from tests.conformance.steps import Call, Step
from tests.harness import PYKVD, Client, Failure, methods, running

SEED = int(os.environ.get("PYKVD_CONFORMANCE_SEED", "1"))
#: A sweep takes longer than the episode does.
SLOW_SWEEPS = ("--compaction-batch-limit=1", "--compaction-sleep-interval=100ms")


def _more_reads(rng: random.Random, steps: list[Step]) -> list[Step]:
    """The episode with each of its Ranges sent again later, now and then."""
    ranges = [step for step in steps if isinstance(step, Call) and step.method is methods.RANGE]
    return [each for step in steps for each in (step, *rng.sample(ranges, rng.randrange(3)))]


@pytest.mark.in_ci
@pytest.mark.parametrize("episode", range(3))
def test_range_stream_returns_the_same_as_range(episode: int) -> None:
    rng = random.Random(f"{SEED}/{episode}")
    steps = _more_reads(rng, unary_episode(rng, 400))
    # A physical compaction would wait for its slow sweep.
    for step in steps:
        if isinstance(step, Call) and step.method is methods.COMPACT:
            step.request.physical = False  # type: ignore[attr-defined]
    with running(PYKVD, SLOW_SWEEPS) as server, Client(server.endpoint) as client:
        player = Player(client, 5.0, streams=True)
        for number, step in enumerate(steps):
            reply = player.step(step).reply
            if isinstance(reply, Failure) and reply.code == STREAM_DIFFERS:
                pytest.fail(f"seed {SEED}, episode {episode}, step {number}: {step}\n{reply.text}")
