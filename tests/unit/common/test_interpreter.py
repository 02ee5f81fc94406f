"""pykvd runs `sys.executable` only if it is a Python."""

import sys

import pytest

from pykvd.common.interpreter import module_command


@pytest.mark.parametrize(
    ("name", "value"), [("frozen", True), ("executable", "/usr/bin/uwsgi"), ("executable", None)]
)
def test_a_non_python_executable_is_not_started_as_a_worker(monkeypatch, name, value):
    assert module_command("worker")[0] == sys.executable
    monkeypatch.setattr(sys, name, value, raising=False)
    with pytest.raises(OSError, match="which is no Python"):
        module_command("worker")
