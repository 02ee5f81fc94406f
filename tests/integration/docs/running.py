"""Running a sample of the manual in a process of its own."""

import os
import subprocess
from pathlib import Path

from tests.integration.docs.samples import ROOT

TIMEOUT_S = 200.0
#: The plugin by name: what is run from a checkout announces no entry points.
PYTEST = ("-m", "pytest", "-q", "-p", "no:pykvd", "-p", "pykvd.testing.plugin", "-W", "error")
NO_ASYNCIO = ("-p", "no:asyncio", "-p", "no:cacheprovider")


def run(
    command: list[str], directory: Path, **environment: str
) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        command,
        check=False,
        cwd=directory,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        env={**os.environ, "PYTHONPATH": str(ROOT), **environment},
    )
