"""`python -m tests.released` runs today's code, and hides no failure."""

import re

import pytest

from pykvd.common.version import VERSION
from tests.harness.releases import LAST, released
from tests.released import __main__ as command

FILES = {
    "conftest.py": """
from tests.released.differences import ACCEPTED
names = "test_a.py::test_accepted test_a.py::test_mended test_accepted.py test_mended.py"
ACCEPTED.update({f"old/{name}": "on purpose" for name in names.split()})
""",
    "test_a.py": f"""
import subprocess, pykvd
def test_today():
    assert pykvd.__version__ == "{VERSION}"
    assert b"{VERSION}" in subprocess.check_output(["pykvd", "--version"], cwd="/")
def test_broken(): assert False
def test_accepted(): assert False
def test_mended(): pass
""",
    "test_private.py": "import pykvd.gone",
    "test_accepted.py": "import pykvd.gone",
    "test_mended.py": "",
}


@pytest.fixture
def tree(tmp_path, monkeypatch):
    released(LAST, tmp_path / "release")
    monkeypatch.delenv("PYTHONPATH", raising=False)  # that of the compiled build
    monkeypatch.setitem(command.RENAMED, "def free_port", "def  free_port")
    command.unpack(LAST, tmp_path / "tree")
    return tmp_path / "tree"


def test_running_an_old_releases_test_suite_fails_on_new_failures_and_on_stale_xfails(tree, capfd):
    assert "def  free_port" in (tree / "tests/harness/ports.py").read_text()
    assert [each for each in command.TESTS[LAST].split() if not (tree / each).exists()] == []
    (tree / "old").mkdir()
    for name, text in FILES.items():
        (tree / "old" / name).write_text(text)
    assert command.run(LAST, tree, ["old", "-rA", f"--basetemp={tree / 'tmp'}"]) == 1
    assert set(re.findall(r"(?m)^([A-Z]+) (?:\[1] )?old/(\S+)", capfd.readouterr().out)) == {
        ("PASSED", "test_a.py::test_today"),
        ("FAILED", "test_a.py::test_broken"),
        ("XFAIL", "test_a.py::test_accepted"),
        ("FAILED", "test_a.py::test_mended"),
        ("ERROR", "test_private.py"),
        ("XFAIL", "test_accepted.py:1:"),
        ("ERROR", "test_mended.py"),
    }


def test_runner_of_old_releases_test_suites_exits_if_pythonpath_points_to_another_pykvd(
    tree, monkeypatch
):
    monkeypatch.setenv("PYTHONPATH", str(tree.with_name("release")))
    with pytest.raises(SystemExit, match=r"would get pykvd from .*/release/pykvd"):
        command.run(LAST, tree, ["--version"])
