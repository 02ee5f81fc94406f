"""What `make run` and `make cluster` print fits a terminal, and includes warnings."""

import math
import os
import re
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from pykvd import Client
from tests.harness import wait_until
from tests.harness.ports import free_port
from tests.harness.server import is_about_slowness
from tests.integration.pykvctl.runner import run_cli

MAKEFILE = Path(__file__).parents[3] / "Makefile"
ROWS, COLUMNS = 24, 80


@contextmanager
def made(target, directory, flags="", **environ):
    """Run a target with this Python; yields the client URL, and the file of the output."""
    ports, output = [free_port() for _ in range(6)], directory / "output"
    if target == "run":
        flags += f" --listen-peer-urls http://127.0.0.1:{ports[1]}"
    else:
        flags += f" --ports {' '.join(map(str, ports))}"
    url = f"http://127.0.0.1:{ports[0]}"
    command = ["make", "-f", MAKEFILE, "--old-file=.venv/.run", target, "SOURCES="]
    command += [f"BIN={Path(sys.executable).parent}", f"CLIENT_URL={url}", f"FLAGS={flags}"]
    with (
        output.open("w") as file,
        subprocess.Popen(
            command, cwd=directory, stdout=file, stderr=file, env=os.environ | environ
        ) as make,
    ):
        try:
            wait_until(lambda: "Ctrl-C" in output.read_text(), "the instructions", pause=0.05)
            with Client(url, timeout=60, wait_for_server=True) as client:
                client.put("greeting", "hello")
            yield url, output
        finally:
            make.terminate()  # make passes it on, and waits


def rows(text):
    """The rows on a terminal, without the warnings that a busy machine can add."""
    lines = [
        each
        for each in text.splitlines()
        if not any(map(is_about_slowness, re.split(r"\t(?:n\d: )?", each)))
    ]
    return sum(math.ceil(len(each.expandtabs()) / COLUMNS) or 1 for each in lines)


@pytest.mark.parametrize("target", ["run", "cluster"])
def test_make_run_and_make_cluster_output_fits_one_screen_and_includes_warnings(target, tmp_path):
    with made(target, tmp_path) as (url, output):
        # The typed command and the cursor take a row each.
        assert rows(output.read_text()) <= ROWS - 2
        for line in ("user add root:secret", "auth enable", "get greeting --user root:wrong"):
            run_cli(["--endpoints", url, "--command-timeout=60s", *line.split()], {})
        wait_until(lambda: re.search("\twarn\t.*request denied", output.read_text()), "the warning")


@pytest.mark.parametrize(
    "setting",
    [
        {"flags": "--log-level info --log-format json"},
        {"ETCD_LOG_LEVEL": "info", "ETCD_LOG_FORMAT": "json"},
    ],
)
def test_make_run_prints_the_full_json_log_if_a_log_flag_or_variable_is_set(setting, tmp_path):
    with made("run", tmp_path, **setting) as (_, output):
        wait_until(lambda: '{"level":"info"' in output.read_text(), "the log")
