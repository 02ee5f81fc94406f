"""`make release-check` runs every long test with each parameter value, and goes on after a stop."""

import os
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.release_check import __main__ as steps
from tests.release_check.selection import choose

ROOT = Path(__file__).parents[2]
TESTS = """
import os, pytest

def test_short(): pass

@pytest.mark.costly
def test_costly(): pass

@pytest.mark.long
def test_plain(): pass

@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("table", [[1], [2]], ids=["one", "two"])
def test_product(table, seed):
    assert not os.path.exists(f"break-{table[0]}")
"""


def cases(**parameters):
    return [dict(zip(parameters, each, strict=True)) for each in product(*parameters.values())]


def chosen(long, in_ci=(), rotation=""):
    return [long[position] for position in choose(long, in_ci, rotation)]


def values(some, name):
    return {case[name] for case in some}


@given(
    st.lists(st.fixed_dictionaries(dict.fromkeys("abc", st.integers(0, 4))), min_size=1),
    st.lists(st.fixed_dictionaries(dict.fromkeys("abc", st.integers(0, 4))), max_size=2),
    st.text(max_size=2),
)
def test_every_long_test_runs_and_each_value_occurs_here_or_in_ci(long, in_ci, rotation):
    some = chosen(long, in_ci, rotation)
    assert some
    for name in "abc":
        assert values([*some, *in_ci], name) >= values(long, name)


def test_a_product_needs_only_as_many_cases_as_its_longest_parameter():
    assert len(chosen(cases(size=range(5), fault=range(7), way="ab"))) == 7


def test_a_tenth_of_the_seeds_runs_and_a_parameter_with_text_is_no_seed():
    assert len(values(chosen(cases(seed=range(40), fault="ab")), "seed")) == 4
    assert values(chosen(cases(run=["serve", "open"])), "run") == {"serve", "open"}


def test_each_test_gets_one_intermediary_and_they_rotate():
    long = cases(in_between=["nginx", "haproxy", "traefik"], client=["sync", "async"])
    turns = [values(chosen(long, rotation=str(turn)), "in_between") for turn in range(20)]
    assert {len(each) for each in turns} == {1}
    assert set().union(*turns) == {"nginx", "haproxy", "traefik"}


@pytest.mark.slow
def test_a_passed_case_is_kept_until_the_source_or_its_own_folder_changes(tmp_path):
    def run():
        plugin = ["-p", "tests.release_check.plugin", f"--record={tmp_path}/record"]
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "-v", *plugin],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            capture_output=True,
            text=True,
            check=False,
        )
        lines = [line for line in done.stdout.splitlines() if line.startswith("own/test_some.py::")]
        return done.returncode, sorted(line.split("::")[1].split()[0][:16] for line in lines)

    everything = ["test_costly", "test_plain", "test_product[one", "test_product[two"]
    for folder in ("own", "other", "pykvctl"):
        (tmp_path / folder).mkdir()
    (tmp_path / "own" / "test_some.py").write_text(TESTS)
    (tmp_path / "break-2").touch()
    assert run() == (1, everything)
    (tmp_path / "break-2").unlink()
    assert run() == (0, ["test_product[two"])
    for folder, again in {"other": [], "own": everything, "pykvctl": everything}.items():
        (tmp_path / folder / "changed.py").touch()
        assert run() == (0, again)


def test_a_second_run_repeats_only_the_steps_that_failed_and_each_prints_its_times(
    tmp_path, monkeypatch, capsys
):
    commands = {
        "links": ["sh", "-c", "echo >> simulated"],
        "packages": ["test", "-e", "mended"],
    }
    monkeypatch.setattr(steps, "ROOT", tmp_path)
    monkeypatch.setattr(steps, "steps_of", lambda _: commands)
    monkeypatch.setenv("PYKVD_TEST_SKIPS", "")
    monkeypatch.setenv("PYKVD_TEST_SEED", "")

    assert steps.main([]) == 1
    assert "packages: FAILED" in capsys.readouterr().out
    (tmp_path / "mended").touch()
    assert steps.main([]) == 0

    assert (tmp_path / "simulated").read_text() == "\n"
    said = capsys.readouterr().out
    assert " s  links\n" in said
    assert said.endswith("The release check has passed.\n")


def test_the_build_runs_beside_the_first_steps_and_before_its_tests(tmp_path, monkeypatch):
    commands = {
        "compile": ["timeout", "60", "sh", "-c", "until [ -e ran ]; do sleep 0.2; done; >built"],
        "costly": ["touch", "ran"],
        "newest": ["test", "-e", "built"],
    }
    monkeypatch.setattr(steps, "steps_of", lambda _: commands)
    monkeypatch.setattr(steps, "ROOT", tmp_path)
    monkeypatch.setattr(os, "environ", dict(os.environ))
    assert steps.main([]) == 0


def test_a_run_whose_steps_take_more_cpu_than_the_budget_fails(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(steps, "steps_of", lambda _: {"audit": [sys.executable, "-c", ""]})
    monkeypatch.setattr(steps, "ROOT", tmp_path)
    monkeypatch.setattr(os, "environ", dict(os.environ))
    assert steps.main([]) == 0
    monkeypatch.setattr(steps, "CPU_BUDGET_S", 0)
    assert steps.main([]) == 1
    assert "over budget" in capsys.readouterr().out


def test_the_listed_guarantees_exist():
    for line in steps.GUARANTEES.read_text().splitlines():
        file, _, test = line.partition("::")
        assert f"def {test}" in (steps.ROOT / file).read_text(), line
