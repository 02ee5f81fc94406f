"""A log file that other programs may rotate."""

from contextlib import suppress
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import cast

from pykvd.common.held import HeldPath


class LogFile(WatchedFileHandler):
    """The handler of such a file. Unlike its base class it does not turn a held path into text."""

    def __init__(self, path: str | Path) -> None:
        """Open the file. Raises OSError."""
        self._path = path if isinstance(path, HeldPath) else Path(path).absolute()
        super().__init__(path, encoding="utf-8", delay=True)
        self.baseFilename = cast(str, self._path)
        self.stream = self._open()
        self._statstream()

    def reopenIfNeeded(self) -> None:  # noqa: N802 - inherited
        """Go on in the old file if no new one can be made, as when its directory is gone."""
        with suppress(OSError):
            if not self._path.exists():
                self._path.touch()
            super().reopenIfNeeded()
