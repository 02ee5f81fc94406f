"""The console that `pykvctl ui` serves on a local port."""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def local_console(endpoint: str, *flags: str) -> Iterator[str]:
    """The address that `pykvctl ui` prints, without the last part, `/ui/`."""
    command = [sys.executable, "-m", "pykvctl", "--endpoints", endpoint, *flags, "ui"]
    with subprocess.Popen(
        [*command, "--no-browser"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout
        try:
            yield process.stdout.readline().strip().removesuffix("/ui/")
        finally:
            process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=30)
    assert (process.returncode, errors) == (-signal.SIGINT, "")
