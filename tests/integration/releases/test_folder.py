"""A cluster's folder goes on from one release to another, and keeps its history."""

import subprocess

import pytest


@pytest.mark.parametrize("old", ["0.6.0"], indirect=True)
def test_the_membership_history_file_stays_intact_when_old_and_new_pykvctl_alternate(old, tmp_path):
    *python, start = old.command
    released = [*python, start.replace("pykvd.__main__", "pykvctl.__main__")]
    today = [*python, "import pykvctl.__main__"]
    history = []
    for pykvctl, words in ((released, ["a"]), (today, ["--add", "b"]), (released, ["--add", "c"])):
        subprocess.run([*pykvctl, "init", *words], cwd=tmp_path, check=True, capture_output=True)
        (file,) = tmp_path.glob("pykvd-cluster/admin/history")
        lines = file.read_text().splitlines()
        assert lines[: len(history)] == history
        history = lines
    assert [line.split()[-1] for line in history] == ["1", "a", "a,b", "a,b,c"]
