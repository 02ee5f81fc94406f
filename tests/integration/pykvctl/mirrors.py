"""A running `make-mirror`, and the keys that it has copied."""

import signal
import subprocess
from typing import Self

from tests.harness import Forked, Server
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.transcript import Outcome, outcome_of

WAIT_S = 60.0


class Mirror:
    """A running make-mirror; a context manager that interrupts it."""

    def __init__(self, source: Server, words: list[str]) -> None:
        self.process = Forked(
            "pykvctl",
            ["make-mirror", *words],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment(source),
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.communicate()

    def interrupt(self) -> Outcome:
        """End it by Ctrl-C: its outcome."""
        self.process.send_signal(signal.SIGINT)
        out, err = self.process.communicate(timeout=WAIT_S)
        status = self.process.returncode
        return outcome_of(out, err, 128 - status if status < 0 else status)


def pairs(server: Server) -> dict[str, str]:
    """All pairs of a server."""
    out, _, _ = run_cli(["get", "--prefix", ""], environment(server))
    lines = out.decode().split("\n")
    return dict(zip(lines[0:-1:2], lines[1::2], strict=True))
