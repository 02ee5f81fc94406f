"""pykvd runs `sys.executable` only if it is a Python."""

import sys

import pytest

from pykvd.common.interpreter import module_command


@pytest.mark.parametrize(
    ("name", "value"), [("frozen", True), ("executable", "/usr/bin/uwsgi"), ("executable", None)]
)
def test_starting_a_subprocess_raises_if_sys_executable_is_not_a_python_interpreter(
    monkeypatch, name, value
):
    assert module_command("worker")[0] == sys.executable
    monkeypatch.setattr(sys, name, value, raising=False)
    with pytest.raises(OSError, match="which is no Python"):
        module_command("worker")
