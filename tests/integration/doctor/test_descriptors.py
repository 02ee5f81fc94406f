"""The doctor warns of too few descriptors while clients are still served."""

from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

import pykvd
from pykvd.client.errors import Unavailable
from tests.harness import PYKVD, running
from tests.integration.doctor.visits import Doctor

LIMIT = 256
#: What the limit leaves for a process's connections.
BUDGET = 144


@pytest.mark.parametrize("workers", [0, 1])
def test_doctor_warns_when_file_descriptors_are_running_out(workers):
    limited = ("sh", "-c", f'ulimit -n {LIMIT} && exec "$@"', "sh", *PYKVD.command)
    with running(replace(PYKVD, command=limited), [f"--workers={workers}"]) as server:
        doctor = Doctor(server)
        doctor.is_content("descriptors")
        with ExitStack() as clients:
            for _ in range(int(0.7 * BUDGET)):
                clients.enter_context(pykvd.Client(server.endpoint, timeout=60)).get("k")
            finding = doctor.finds("descriptors", f"of {LIMIT} files.*clients from {BUDGET}")
            assert "raise its limit" in finding["advice"]
        doctor.is_content("descriptors")


def test_doctor_suggests_exhausted_descriptors_when_no_member_responds():
    limited = ("sh", "-c", f'ulimit -n {LIMIT} && exec "$@"', "sh", *PYKVD.command)
    with running(replace(PYKVD, command=limited)) as server, ExitStack() as clients:
        with suppress(Unavailable):
            for _ in range(LIMIT):
                clients.enter_context(pykvd.Client(server.endpoint, timeout=2)).get("k")
        assert "descriptors" in Doctor(server).finds("leader", "no member answers")["advice"]
