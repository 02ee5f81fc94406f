"""The suite's own rules hold: on leaks, on skips, and on what tests inherit."""

import getpass
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.harness import excuses, skips

ROOT = Path(__file__).parents[2]

LEAKS = """
import logging, socket, pytest

def in_a_cycle():
    cycle = [socket.socket()]
    cycle.append(cycle)
    return cycle

@pytest.fixture
def unclosed(): return in_a_cycle()

def test_cycle(): in_a_cycle()
def test_after_cycle(): pass
def test_fixture(unclosed): pass
def test_after_fixture(): pass
def test_logged(): logging.getLogger().error("%s", in_a_cycle())
def test_after_logged(): pass
def test_failed(): held = in_a_cycle(); assert not held
def test_after_failed(): pass
"""
SKIPS = """
import pytest

def test_expected(): pytest.skip("as usual")
def test_called(): pytest.skip("no browser")
@pytest.mark.skip(reason="no etcd")
def test_marked(): pass
"""
INHERITED = """
import os, pathlib, subprocess, pytest

def test_variables():
    assert not {"HTTPS_PROXY", "ETCD_NAME"} & os.environ.keys()
    assert os.environ["SHELL"] == "/bin/sh"
    assert not any(pathlib.Path.home().iterdir())

@pytest.mark.parametrize("name", ["HUP", "INT", "TERM"])
def test_signal(name):
    assert subprocess.call(f"kill -{name} $$", shell=True) < 0
"""
NESTED = """
import subprocess, sys

def test_outer(tmp_path):
    (tmp_path / "test_inner.py").write_text("def test_inner(tmp_path): pass")
    earlier = tmp_path.parents[1] / "pytest-0"
    earlier.mkdir()
    subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, check=True)
    assert earlier.exists()
"""


def run(folder, plugin, source, prelude="", **variables):
    """The names of the tests that failed, and of those that passed."""
    (folder / "test_it.py").write_text(source)
    options = "-p", f"tests.harness.{plugin}", "-Werror", "-rA", "--continue-on-collection-errors"
    variables |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    shown = subprocess.run(
        ["sh", "-c", f'{prelude}\nexec "$0" -m pytest "$@"', sys.executable, *options],
        cwd=folder,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    found = re.findall(r"^(FAILED|ERROR|PASSED) \S*test_(\S+)", shown, re.MULTILINE)
    failed = {name for outcome, name in found if outcome != "PASSED"}
    return failed, {name for _, name in found} - failed


def test_a_resource_leak_fails_only_the_test_that_caused_it(tmp_path):
    leaking = {"cycle", "fixture", "logged", "failed"}
    assert run(tmp_path, "leaks", LEAKS) == (leaking, {f"after_{each}" for each in leaking})


def test_a_skipped_test_fails_unless_its_reason_is_in_the_expected_skips_list(tmp_path):
    (tmp_path / "expected").write_text("as usual\n")
    (tmp_path / "test_whole.py").write_text("import pytest; pytest.importorskip('absent')")
    failed, _ = run(tmp_path, "skips", SKIPS, **{skips.VARIABLE: "expected"})
    assert failed == {"called", "marked", "whole.py"}


def test_tests_inherit_no_environment_variables_or_ignored_signals(tmp_path):
    variables = {"HTTPS_PROXY": "x", "ETCD_NAME": "x", "SHELL": "/bin/false", "HOME": str(ROOT)}
    failed, passed = run(tmp_path, "isolation", INHERITED, "trap '' HUP INT TERM", **variables)
    assert (failed, len(passed)) == (set(), 4)


def test_a_pytest_that_a_test_starts_leaves_the_folders_of_earlier_runs_alone(tmp_path):
    # pytest keeps the runs with the three highest numbers, so `pytest-0` will count as old.
    (tmp_path / f"pytest-of-{getpass.getuser()}" / "pytest-9").mkdir(parents=True)
    outcome = run(tmp_path, "isolation", NESTED, PYTEST_DEBUG_TEMPROOT=str(tmp_path))
    assert outcome == (set(), {"outer"})


def test_the_quick_pytest_mark_is_applied_only_in_test_files():
    """`plain_run.py` searches them for it; a test that got it elsewhere would run in no target."""
    marking = [path for path in (ROOT / "tests").rglob("*.py") if "mark.quick" in path.read_text()]
    assert [path for path in marking if not path.match("test_*")] == [
        ROOT / "tests/harness/chosen_cases.py"
    ]


def test_a_randomized_test_fails_if_too_large_a_share_of_its_runs_skip_an_invariant_check():
    runs = [Counter() for _ in range(4)]
    for counts, excused in zip(runs, [True, False, False], strict=False):
        assert excuses.skips(counts, "losses", excused=excused) == excused
    excuses.assert_few_skip(runs, {"losses": 0.4})
    for shares in ({"losses": 0.3}, {}, {"losses": 0.4, "what no run checks": 1}):
        with pytest.raises(AssertionError):
            excuses.assert_few_skip(runs, shares)


CHOICES = {
    "in_ci": ([3, 1], {"it[3]"}),
    "in_ci('k*', 'freeze')": (["stop", "kill", "freeze"], {"it[kill]", "it[freeze]"}),
    "in_ci()": (["stop", "kill"], set()),
    "in_ci('renamed')": (["stop", "kill"], set()),
}


@pytest.mark.slow
@pytest.mark.parametrize("mark", CHOICES)
def test_pytest_marks_for_ci_select_which_cases_of_a_parametrized_test_run_by_default(
    tmp_path, mark
):
    cases, chosen = CHOICES[mark]
    settings = "[pytest]\naddopts = -m 'not long'\nmarkers =\n long\n in_ci"
    (tmp_path / "pytest.ini").write_text(settings)
    marks = f"@pytest.mark.{mark}\n@pytest.mark.parametrize('case', {cases})"
    failed, passed = run(
        tmp_path, "chosen_cases", f"import pytest\n{marks}\ndef test_it(case): ..."
    )
    assert (bool(failed), passed) == (not chosen, chosen)
