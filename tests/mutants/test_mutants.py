"""`make mutants` tells caught faults from survivors, in a small project with weak tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SOURCE = """\
class Poll:
    def __init__(self, votes):
        self.votes = votes

    @property
    def is_won(self):
        return 2 * sum(self.votes) > len(self.votes)

def may_lead(is_voter, is_up):
    return is_voter and is_up

def lowest(numbers):
    return min(numbers)

def count_down(number):
    while number:
        number = number - 1
"""
TESTS = """\
from voting import *

def test_fails_anyway():
    assert may_lead(False, True)

def test_poll():
    assert Poll([1, 1, 0]).is_won

def test_down():
    assert not may_lead(True, False)

def test_an_iterator():
    assert lowest(iter([1, 2])) == 1

def test_loop():
    count_down(2)
"""
EDGE = (
    "voting.py:7  2 * sum(self.votes) > len(self.votes)  ->  2 * sum(self.votes) >= len(self.votes)"
)
LEFT_OUT = "left out, as it fails without a mutant: test_it.py::test_fails_anyway"
UNREACHED = "SURVIVES voting.py:10  is_voter and is_up  ->  is_up  # ran 0 of 0 tests"


def mutants(folder: Path, *flags: str) -> str:
    words = [sys.executable, "-m", "tests.mutants", "voting.py", *flags, "--tests", "test_it.py"]
    variables = os.environ | {"PYTHONPATH": f"{folder}:{Path(__file__).parents[2]}"}
    return subprocess.check_output(words, cwd=folder, env=variables, text=True).strip()


def test_mutation_testing_lists_a_surviving_mutant_until_a_test_catches_it(tmp_path):
    (tmp_path / "voting.py").write_text(SOURCE)
    (tmp_path / "test_it.py").write_text(TESTS)
    first = mutants(tmp_path)
    assert first.splitlines() == [
        LEFT_OUT,
        f"SURVIVES {EDGE}  # ran 1 of 1 tests",
        UNREACHED,
        "caught voting.py:10  is_voter and is_up  ->  is_voter  # test_it.py::test_down",
        "caught voting.py:13  min(numbers)  ->  max(numbers)  # test_it.py::test_an_iterator",
        "caught voting.py:17  number - 1  ->  number  # a test crashes or is too slow",
        "2 of 5 mutants survive",
    ]
    (tmp_path / "first.txt").write_text(first.replace(":10 ", ":9 "))  # as before an edit
    (tmp_path / "test_it.py").write_text(TESTS.replace("Poll([1, 1, 0])", "not Poll([1, 0])"))
    assert mutants(tmp_path, "--again=first.txt", "--seconds=0").splitlines() == [
        LEFT_OUT,
        f"caught {EDGE}  # test_it.py::test_poll",
        UNREACHED,
        "1 of 2 mutants survive",
    ]


def test_rerunning_mutation_tests_with_an_empty_survivor_list_fails(tmp_path, capfd):
    (tmp_path / "voting.py").write_text(SOURCE)
    with pytest.raises(subprocess.CalledProcessError):
        mutants(tmp_path, f"--again={os.devnull}")
    assert "names no survivor" in capfd.readouterr().err


def test_a_mutant_that_disables_an_error_check_survives_unless_a_test_triggers_that_check(tmp_path):
    guards = (f"    if {name}:\n        raise ValueError\n" for name in ("is_late", "is_learner"))
    (tmp_path / "voting.py").write_text("def vote(is_late, is_learner):\n" + "".join(guards))
    (tmp_path / "test_it.py").write_text(
        "import pytest, voting\n"
        "def test_accepted(): voting.vote(False, False)\n"
        "def test_late(): pytest.raises(ValueError, voting.vote, True, False)\n"
    )
    assert mutants(tmp_path).splitlines() == [
        "caught voting.py:2  if is_late  ->  if False  # test_it.py::test_late",
        "SURVIVES voting.py:4  if is_learner  ->  if False  # ran 0 of 0 tests",
        "1 of 2 mutants survive",
    ]
