"""Servers that archive to one directory, and the servers restored from it."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pykvd
import pykvd.backup
from pykvd.backup import Restored, Target
from pykvd.server.forming import lost_data
from pykvd.store.archive.objects import Archive
from tests.harness import wait_until


class Site:
    """Data directories by name, and one archive."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.place = str(home / "archive")

    @contextmanager
    def serving(self, name: str, **options: Any) -> Iterator[pykvd.Client]:
        """A server that has archived its first snapshot, if it archives.

        Without data it starts beside earlier backups, as the members of a cluster do.
        """
        config = pykvd.Config(**{"backup_to": self.place, "backup_lag": 0.05, **options})
        is_new, before = not (self.home / name / "served").exists(), set(self.objects("snapshot"))
        server = pykvd.serve(config, data_dir=self.home / name, port=0)
        with patch.object(lost_data, "_refusal", return_value=""):
            server.start()
        with server:
            if config.backup_to and is_new:
                wait_until(lambda: set(self.objects("snapshot")) - before, "a snapshot")
                (self.home / name / "served").touch()
            self.endpoint = server.endpoint
            with server.client() as client:
                yield client

    def objects(self, kind: str) -> list[Path]:
        return sorted(Path(self.place).glob(f"*/0*-{kind}-*"))

    def archived(self, revision: int) -> int:
        archive = Archive.open(self.place)
        wait_until(lambda: archive.catalog().timelines[-1].newest.last >= revision, "the archive")
        return revision

    def restore(self, name: str, member: dict[str, Any] | None = None, **moment: Any) -> Restored:
        target = Target(data_dir=self.home / name, **member or {})
        return pykvd.backup.restore(self.place, target, **moment)
