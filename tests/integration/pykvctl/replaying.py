"""A server at a transcript's revision, and commands that keep running during a replay."""

import os
import subprocess
import threading
from typing import BinaryIO, cast

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Forked, Server, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.transcript import Outcome, outcome_of


def current_revision(server: Server) -> int:
    """The revision of the store."""
    out, _, _ = run_cli(["get", "any", "-w", "protobuf"], environment(server))
    return int(rpc.RangeResponse.FromString(out).header.revision)


def start_at_revision(server: Server, revision: int) -> None:
    """Change the store, leaving no key behind, until it has reached `revision`."""
    environ = environment(server)
    while (missing := revision - current_revision(server)) > 0:
        run_cli(["put", "filler", "x"], environ)
        if missing != 3:
            run_cli(["del", "filler"], environ)


WAIT_S = 60.0


class Live:
    """A running pykvctl whose output can be awaited."""

    def __init__(self, words: list[str], environ: dict[str, str]) -> None:
        self.process = Forked(
            "pykvctl",
            words,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environ,
        )
        self.out, self.err = b"", b""
        self._threads = [
            threading.Thread(target=self._read, args=(name,)) for name in ("out", "err")
        ]
        for thread in self._threads:
            thread.start()

    def _read(self, name: str) -> None:
        pipe = cast("BinaryIO", self.process.stdout if name == "out" else self.process.stderr)
        while chunk := os.read(pipe.fileno(), 65536):
            setattr(self, name, getattr(self, name) + chunk)
        pipe.close()

    def wait_lines(self, count: int) -> None:
        """Wait until so many lines are printed."""
        wait_until(lambda: self.out.count(b"\n") >= count, f"{count} lines", WAIT_S)

    def send(self, number: int) -> None:
        """Send a signal, twice: that is how it comes when a wrapper passes on what it got."""
        self.process.send_signal(number)
        self.process.send_signal(number)

    def finish(self) -> Outcome:
        """The outcome, once it has ended."""
        status = self.process.wait(WAIT_S)
        for thread in self._threads:
            thread.join(WAIT_S)
        return outcome_of(self.out, self.err, 128 - status if status < 0 else status)
