"""Chooses steps of the journal, and replaces the real files with what a cut there leaves."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from random import Random

from tests.integration.cluster.cluster import Member
from tests.integration.power.cluster import RecordedCluster
from tests.integration.power.disks import Disks, Loss, differences, read_image, write_image
from tests.integration.power.journal import Op, Progress, Record

RANDOM_LOSSES = (Loss.ORDERED, Loss.ANY)


class PowerCutError(AssertionError):
    """A check has failed after a cut."""


@dataclass
class Trial:
    """One run of a scenario."""

    cluster: RecordedCluster
    seed: int
    rng: Random
    random_cuts: int
    #: The directory for the files of a cut that fails.
    evidence: Path
    #: See `Disks`.
    never_synced: str = ""


class Replay:
    """The disks and the scenario's progress, from the start of the journal on."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._tops = trial.cluster.disks
        inodes = {disk: top.stat().st_ino for disk, top in self._tops.items()}
        self.disks = Disks(inodes, trial.never_synced)
        self.progress = Progress()
        self.last_step = ""
        self._offset = 0

    def steps(self) -> Iterator[Record]:
        """Apply the records that are new, and yield after each."""
        for record, offset in self._trial.cluster.journal.read(self._offset):
            self._offset = offset
            self.disks.apply(record)
            self.progress.apply(record)
            self.last_step = self.disks.describe(record)
            yield record

    def catch_up(self, disks: Iterable[str]) -> None:
        """Apply all records; the model must then equal these disks, which no process may use."""
        for _ in self.steps():
            pass
        for disk in disks:
            model = self.disks.image(disk, Loss.NOTHING, self._trial.rng)
            missed = differences(model, read_image(self._tops[disk]))
            assert not missed, f"the recorder has missed changes of {disk}; in the model {missed}"

    @contextmanager
    def cut(self, disks: Iterable[str], loss: Loss) -> Iterator[None]:
        """Cut the power of these disks at this step; a failure in the block names the cut."""
        trial = self._trial
        images = {disk: self.disks.image(disk, loss, trial.rng) for disk in disks}
        report = [
            f"seed {trial.seed}, phase {self.progress.phase!r}",
            f"the cut after step {self.disks.step} ({self.last_step}) took {loss.value}",
        ]
        for disk, image in images.items():
            write_image(image, self._tops[disk])
            whole = self.disks.image(disk, Loss.NOTHING, trial.rng)
            report += [f"  {disk}/{line}" for line in differences(image, whole)]
        try:
            yield
        except AssertionError as error:
            for disk, image in images.items():
                write_image(image, trial.evidence / disk)
            report.append(f"the files that it left are in {trial.evidence}")
            raise PowerCutError("\n".join([str(error), *report])) from error

    @contextmanager
    def cut_now(self, member: Member, loss: Loss) -> Iterator[None]:
        """Like `cut`, for one member of a cluster whose recording goes on."""
        self._trial.cluster.kill(member)
        self.catch_up([member.name])
        with self.cut([member.name], loss):
            self.disks.adopt(member.name, self._tops[member.name])
            yield


def try_cuts(trial: Trial, check: Callable[[Progress], None]) -> None:
    """End the recording; then cut the power of all disks at chosen steps, and check each time."""
    cluster = trial.cluster
    for member in cluster:
        cluster.kill(member)
    cuts = _choose(trial)
    replay = Replay(trial)
    for _ in replay.steps():
        for loss in cuts.get(replay.disks.step, ()):
            with replay.cut(cluster.disks, loss):
                check(replay.progress)
            for member in cluster:
                member.kill()


def _choose(trial: Trial) -> dict[int, list[Loss]]:
    """The cuts by their steps.

    One at the end of each phase takes all that was not synced, so that finding a missing sync needs
    no luck. The random ones go to each kind of step in turn, or nearly all would follow a write.
    """
    replay, rng = Replay(trial), trial.rng
    cuts, kinds = defaultdict(list), defaultdict(list)
    for record in replay.steps():
        phase = replay.progress.phase
        if record.op is Op.PHASE_END:
            cuts[replay.disks.step].append(Loss.ALL)
        if record.op is Op.PHASE_END or (phase and phase not in replay.progress.finished):
            kind = re.sub(r"[0-9a-f]{8,}|\d+", "#", replay.last_step)
            kinds[phase, kind].append(replay.disks.step)
    replay.catch_up(trial.cluster.disks)
    shuffled = rng.sample(list(kinds.values()), len(kinds))
    for steps, loss in zip(islice(cycle(shuffled), trial.random_cuts), cycle(RANDOM_LOSSES)):
        cuts[rng.choice(steps)].append(loss)
    return cuts
