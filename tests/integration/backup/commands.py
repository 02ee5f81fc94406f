"""The backup commands, run as a person types them."""

import json
from pathlib import Path

from pykvd.store.archive.objects import Archive
from tests.harness import Server, wait_until
from tests.integration.pykvctl.conftest import environment
from tests.integration.pykvctl.runner import run_cli


class Backups:
    """A server that archives itself, and the command line."""

    def __init__(self, server: Server, place: Path) -> None:
        self.server = server
        self.place = str(place)

    def run(self, *words: str) -> tuple[str, str, int]:
        environ = environment(self.server) | {"TMPDIR": str(Path(self.place).parent)}
        out, err, status = run_cli(list(words), environ)
        return out.decode(), err.decode(), status

    def __call__(self, *words: str) -> str:
        out, err, status = self.run(*words)
        assert status == 0, err
        return out

    def revision(self) -> int:
        answer = json.loads(self("get", "x", "-w", "json"))
        return int(answer["header"]["revision"])

    def archived(self) -> int:
        """Wait until everything is archived; returns its revision."""
        revision = self.revision()
        archive = Archive.open(self.place)

        def holds() -> bool:
            return any(history.newest.last >= revision for history in archive.catalog().timelines)

        wait_until(holds, "the archive")
        return revision
