"""Running the commands that read past revisions."""

import re
from datetime import datetime

from tests.harness import Server, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli


class Cli:
    """Runs commands against one server; a failure of one that should work fails the test."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.environ = environment(server)

    def __call__(self, *words: str, stdin: bytes = b"") -> str:
        out, err, status = run_cli(list(words), self.environ, stdin)
        assert status == 0, err
        return out.decode()

    def fails(self, *words: str) -> tuple[str, int]:
        """The last line of a failure, and its status."""
        out, err, status = run_cli(list(words), self.environ)
        assert out == b""
        assert status != 0
        return err.decode().splitlines()[-1], status

    def lines(self, *words: str) -> list[list[str]]:
        """Cells of the lines that a command prints, without times."""
        return [
            [cell for cell in line.split("\t") if not re.match(r"\d{4}-\d\d-\d\dT|-$", cell)]
            for line in self(*words).splitlines()
        ]


def warned(cli: Cli, *words: str) -> tuple[str, str, int]:
    out, err, status = run_cli(list(words), cli.environ)
    return out.decode(), err.decode(), status


def time_that_shows(ours: Cli, value: str) -> str:
    """Wait until the resolution of a second has passed; the time, in the local time zone."""
    shown = f"k\n{value}\n"
    wait_until(lambda: ours("get", "k", "--at", "0s") == shown, "a second to pass")
    return datetime.now().isoformat()  # noqa: DTZ005
