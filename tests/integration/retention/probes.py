"""Starts programs without a collector, and calls functions inside them."""

import json
import os
import socket
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from tests.harness.server import PYKVD, memory_directory

#: Unlike PYKVD it is not forked from a process that has started without the probe.
PROBED = replace(PYKVD, command=(sys.executable, "-P", "-m", "pykvd"))


class Probes:
    """Every Python that starts before `stack` closes has a probe, and prefers `source`'s pykvd."""

    def __init__(self, stack, source=None):
        self._sockets = stack.enter_context(memory_directory())
        here, patch = Path(__file__), stack.enter_context(pytest.MonkeyPatch.context())
        places = here.with_name("probe"), source, os.getenv("PYTHONPATH"), here.parents[3]
        patch.setenv("PYTHONPATH", os.pathsep.join(map(str, filter(None, places))))
        patch.setenv("PYKVD_TEST_PROBES", str(self._sockets))
        patch.setenv(
            "TMPDIR", str(stack.enter_context(memory_directory()))
        )  # killed ones leave files
        patch.syspath_prepend(places[0])  # a daemon gets its caller's path

    @property
    def pids(self):
        """The processes that have started so far."""
        return [int(path.name) for path in self._sockets.iterdir()]

    def call(self, pid, function):
        """What a function without arguments returns in that process."""
        with socket.socket(socket.AF_UNIX) as probe:
            probe.connect(str(self._sockets / str(pid)))
            probe.sendall(f"{function.__module__}:{function.__name__}".encode())
            with probe.makefile() as answer:
                return json.load(answer)
