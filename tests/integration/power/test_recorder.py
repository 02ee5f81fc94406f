"""The recorder and the model together, on small programs."""

import os
from pathlib import Path

import pytest

from tests.integration.power.cuts import Replay
from tests.integration.power.disks import Loss
from tests.integration.power.journal import Op, Progress

PRELUDE = """
import os, sys
os.chdir(sys.argv[1])
file = os.open("file", os.O_RDWR | os.O_CREAT)
os.fsync(os.open(".", os.O_RDONLY))
"""


def replayed(trial, program):
    trial.cluster.run_python("-c", PRELUDE + program, trial.cluster.disks["admin"])
    replay = Replay(trial)
    replay.catch_up(["admin"])
    return replay


@pytest.mark.parametrize(
    ("program", "left"),
    [
        ("os.write(file, b'ab')", b""),
        ("os.writev(file, [b'a', b'b']); os.fsync(file); os.write(file, b'c')", b"ab"),
        ("os.pwrite(file, b'abc', 1); os.ftruncate(file, 3); os.fdatasync(file)", b"\0ab"),
        pytest.param(
            "os.pwritev(file, [b'ab'], 0, os.RWF_DSYNC); os.open('file', os.O_TRUNC)",
            b"ab",
            marks=pytest.mark.skipif(not hasattr(os, "RWF_DSYNC"), reason="needs os.RWF_DSYNC"),
        ),
        ("os.write(os.open('file', os.O_WRONLY | os.O_DSYNC), b'ab')", b"ab"),
        ("os.mkdir('a'); os.rename('file', 'a/b'); os.unlink('a/b'); os.rmdir('a')", b""),
    ],
)
def test_a_replayed_power_cut_leaves_only_what_the_recorded_program_fsynced(
    new_trial, program, left
):
    with new_trial() as trial:
        disks = replayed(trial, program).disks
        assert disks.image("admin", Loss.ALL, trial.rng) == {Path("file"): left}


def test_replay_fails_if_the_syscall_recorder_missed_a_file_operation(new_trial):
    with new_trial() as trial, pytest.raises(AssertionError, match=r"missed .*other is missing"):
        replayed(trial, "os.link('file', 'other')")


def test_power_cut_harness_replay_recovers_the_test_phase_and_acknowledged_write_counts(new_trial):
    with new_trial() as trial:
        with trial.cluster.phase("first"):
            for writer, revision in ("w1", 2), ("w1", 4), ("w2", 3):
                trial.cluster.journal.note(Op.ACKNOWLEDGE, writer, revision)
        with trial.cluster.phase("second"):
            progress = replayed(trial, "").progress
    assert progress == Progress("second", {"first"}, {"w1": 2, "w2": 1}, 4)
