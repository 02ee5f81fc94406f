"""CI fails if its tests outgrow their budget, and its list of costly tests names real ones."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.chosen_cases import costly_tests

ROOT = Path(__file__).parents[2]
TEST = """
import subprocess, sys

def test_child():
    subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.5: pass"])
"""


@pytest.mark.slow
@pytest.mark.parametrize(("budget", "status"), [(0.05, 1), (100, 0)])
def test_a_run_fails_if_its_processes_take_more_cpu_than_the_budget(tmp_path, budget, status):
    (tmp_path / "test_some.py").write_text(TEST)
    plugins = ["-p", "tests.harness.cpu_budget", "-p", "xdist.plugin"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "-n1", f"--cpu-budget={budget}"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, "over budget" in done.stdout) == (status, bool(status))
    assert " s  test_some.py\n" in done.stdout


def test_each_costly_test_exists():
    for file, _, name in (each.partition("::") for each in costly_tests()):
        assert "def " + (name.rpartition("::")[2] or "test_") in (ROOT / file).read_text()
