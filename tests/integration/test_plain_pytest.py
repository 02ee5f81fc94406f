"""A `pytest` that names no tests runs the quick ones, and needs none of the others' packages."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
ADVICE = "`make integration`"


@pytest.fixture
def run(tmp_path):
    """Runs pytest with the project's settings on a few tests; returns what it prints."""
    marks = {"unit": ("skipif(False, reason='')", "slow", "long"), "integration": ("quick", "etcd")}
    for folder, names in marks.items():
        tests = [f"@pytest.mark.{name}\ndef test_{n}(): pass" for n, name in enumerate(names)]
        (tmp_path / "suite" / folder).mkdir(parents=True)
        (tmp_path / "suite" / folder / "test_a.py").write_text("\n".join(["import pytest", *tests]))
    (tmp_path / "suite/integration/test_b.py").write_text("import a_missing_package")
    shutil.copy(ROOT / "tests/conftest.py", tmp_path / "suite")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)

    def call(*words):
        command = [sys.executable, "-m", "pytest", "-o", "testpaths=suite", *words]
        environ = os.environ | {"PYTHONPATH": str(ROOT)}
        return subprocess.check_output(command, cwd=tmp_path, env=environ, text=True)

    return call


@pytest.mark.parametrize("words", [(), ("-n", "1")], ids=["alone", "with a worker"])
def test_plain_pytest_runs_the_quick_tests_and_says_how_to_run_the_rest(run, words):
    said = run(*words)
    assert " 2 passed" in said
    assert ADVICE in said


def test_pytest_runs_all_tests_of_an_explicitly_named_file(run):
    said = run("suite/unit/test_a.py")
    assert " 3 passed" in said
    assert ADVICE not in said


def test_a_marker_expression_selects_among_all_tests_not_only_the_quick(run):
    said = run("-m", "not quick or long", "--ignore=suite/integration/test_b.py")
    assert " 3 passed" in said
    assert ADVICE not in said
