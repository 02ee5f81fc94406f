"""No power cut loses what was acknowledged, and the trials notice a missing sync."""

import pytest

from tests.harness.models import new_seeds
from tests.integration.power.cuts import PowerCutError
from tests.integration.power.scenarios import joining, life, one_at_a_time, rotation
from tests.integration.power.tools import archiving, commands

#: Each with its number of members.
SCENARIOS = {
    "lone": (life, 1),
    "three": (life, 3),
    "rotation": (rotation, 1),
    "joining": (joining, 3),
    "one_at_a_time": (one_at_a_time, 3),
    "archiving": (archiving, 1),
    "commands": (commands, 1),
}


@pytest.mark.timeout(900)  # dozens of starts and elections, perhaps on a busy machine
@pytest.mark.parametrize(
    ("name", "seed", "random_cuts"),
    [
        ("lone", 1, 10),
        ("three", 0, 2),
        ("joining", 0, 2),
        ("one_at_a_time", 0, 2),
        ("archiving", 0, 4),
        ("commands", 0, 20),
    ],
)
def test_acknowledged_writes_survive_a_few_power_cuts(new_trial, name, seed, random_cuts):
    scenario, members = SCENARIOS[name]
    with new_trial(members, seed, random_cuts) as trial:
        scenario(trial)


@pytest.mark.long
@pytest.mark.parametrize("block", range(2))
@pytest.mark.parametrize("name", SCENARIOS)
def test_acknowledged_writes_survive_many_random_power_cuts(new_trial, name, block):
    scenario, members = SCENARIOS[name]
    (seed,) = new_seeds(block, 1)
    with new_trial(members, seed, random_cuts=48 // members) as trial:
        scenario(trial)


def test_the_power_cut_check_detects_a_member_running_with_unsafe_no_fsync(new_trial):
    with new_trial(seed=7) as trial:
        trial.cluster.flags += ("--unsafe-no-fsync",)
        with pytest.raises(PowerCutError) as failure:
            life(trial)
    failure.match(r"seed 7, phase 'bootstrap'\nthe cut after step \d+ .* all that was not synced")
    assert (trial.evidence / "n1").is_dir()


@pytest.mark.parametrize(
    ("scenario", "files", "finding"),
    [
        pytest.param(life, "*/data.mdb", "data.mdb differs", id="store"),
        pytest.param(archiving, "archive/*", "backup verify fails", id="archive"),
        pytest.param(commands, "admin/*", "saved.db has lost content", id="snapshot"),
    ],
)
def test_the_power_cut_check_detects_files_that_are_never_fsynced(
    new_trial, scenario, files, finding
):
    with new_trial(never_synced=files) as trial, pytest.raises(PowerCutError, match=finding):
        scenario(trial)
