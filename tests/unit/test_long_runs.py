"""`make long` in parts runs every long test once, and goes on where it stopped."""

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.harness.models import SEED_VARIABLE, new_seed

ROOT = Path(__file__).parents[2]
CONFTEST = """
import pytest

@pytest.fixture(autouse=True)
def note(request):
    with open("ran", "a") as file:
        print(request.node.name, file=file)
"""
MODELS = "import hypothesis\ndef test_model(): pass"
TESTS = """
import os, pytest

def test_short(): pass

@pytest.mark.long
@pytest.mark.parametrize("number", range(4))
def test_long(number):
    assert not os.path.exists(f"break-{number}")
"""
ALL = Counter(["test_model", *(f"test_long[{number}]" for number in range(4))])


def run(folder, part):
    """The exit status, and the tests that ran."""
    (folder / "test_some.py").write_text(TESTS)
    (folder / "test_models.py").write_text(MODELS)
    (folder / "conftest.py").write_text(CONFTEST)
    (folder / "ran").write_text("")
    plugins = "-p", "tests.harness.long"
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, f"--part={part}", f"--passed={folder}/passed"],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        check=False,
    )
    return done.returncode, Counter((folder / "ran").read_text().split())


@pytest.mark.slow
def test_the_shards_of_the_long_suite_together_run_each_test_exactly_once(tmp_path):
    (first, some), (second, others) = run(tmp_path, "1/2"), run(tmp_path, "2/2")
    assert (first, second, some + others) == (0, 0, ALL)
    assert {some.total(), others.total()} == {2, 3}


@pytest.mark.slow
def test_rerunning_a_failed_long_suite_runs_only_the_tests_that_have_not_passed(tmp_path):
    (tmp_path / "break-2").touch()
    assert run(tmp_path, "1/1") == (1, ALL)
    (tmp_path / "break-2").unlink()
    assert run(tmp_path, "1/1") == (0, Counter(["test_long[2]"]))
    assert not list((tmp_path / "passed").iterdir())


def test_random_seeds_differ_between_runs_unless_the_seed_variable_is_set(monkeypatch):
    def two(test):
        monkeypatch.setenv("PYTEST_CURRENT_TEST", test)
        return new_seed(), new_seed()

    monkeypatch.delenv(SEED_VARIABLE, raising=False)
    assert len({*two("a"), *two("b"), *two("a")}) == 6
    monkeypatch.setenv(SEED_VARIABLE, "1")
    first, other, again = two("a"), two("b"), two("a")
    assert first == again
    assert len({*first, *other}) == 4
