"""A log file that rotates itself: `--enable-log-rotation`, with etcd's settings.

A full file is renamed to `<name>-<time><suffix>` and a new one begun. A separate thread compresses
and deletes old ones, so that no line waits for that.
"""

from __future__ import annotations

import gzip
import json
import re
import shutil
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvd.common.files import durable
from pykvd.common.logs.file import LogFile

if TYPE_CHECKING:
    from pathlib import Path

#: The size in mebibytes at which a log file is rotated, unless the settings say otherwise.
DEFAULT_SIZE = 100
_MEBIBYTE = 1 << 20
_DAY_S = 86_400
_PACKED = ".gz"
_TIME = "%Y-%m-%dT%H-%M-%S"


@dataclass(frozen=True, slots=True)
class RotationConfig:
    """When to rotate a log file and which old ones to keep; 0 means no limit."""

    max_size: int = DEFAULT_SIZE
    """The size in mebibytes at which the log file is rotated."""
    max_age: int = 0
    """The number of days that rotated log files are kept."""
    max_backups: int = 0
    """The number of rotated log files that are kept."""
    local_time: bool = False
    """Whether the names of rotated files have local time rather than UTC."""
    compress: bool = False

    @classmethod
    def parse(cls, text: str) -> RotationConfig:
        """Read `--log-rotation-config-json`; names are compared without regard to case, as in Go.

        Raises ValueError.
        """
        found = json.loads(text)
        if not isinstance(found, dict):
            # Raise ValueError, not TypeError: the flag's text is wrong, not an argument's type.
            raise ValueError("it must be a JSON object")  # noqa: TRY004
        values = {name.lower(): value for name, value in found.items()}
        return cls(
            max_size=int(values.get("maxsize", 0)) or DEFAULT_SIZE,
            max_age=int(values.get("maxage", 0)),
            max_backups=int(values.get("maxbackups", 0)),
            local_time=bool(values.get("localtime", False)),
            compress=bool(values.get("compress", False)),
        )


class RotatingFile(LogFile):
    """A log file that renames itself when it is full, and tidies up its old files."""

    def __init__(self, path: str | Path, config: RotationConfig) -> None:
        """Open the file. Raises OSError."""
        self._config = config
        self._tidying: threading.Thread | None = None
        super().__init__(path)

    def write(self, data: bytes) -> None:
        """Append, to a new file when the old one is full. Raises OSError."""
        # If the rotation fails, keep writing: a file that is too long is better than lost lines.
        with suppress(OSError):
            if self._file.tell() >= self._config.max_size * _MEBIBYTE:
                self._rotate()
        super().write(data)

    def _rotate(self) -> None:
        now = time.time()
        while (backup := self._backup(now)).exists():
            now += 0.001
        durable.rename(self._path, backup)
        self._reopen()
        self._tidy_up()

    def _backup(self, now: float) -> Path:
        moment = time.localtime(now) if self._config.local_time else time.gmtime(now)
        stamp = f"{time.strftime(_TIME, moment)}.{int(now * 1000) % 1000:03d}"
        return self._path.with_name(f"{self._path.stem}-{stamp}{self._path.suffix}")

    def _tidy_up(self) -> None:
        if self._tidying is None or not self._tidying.is_alive():
            self._tidying = threading.Thread(target=self._tidy, name="pykvd-log", daemon=True)
            self._tidying.start()

    def close(self) -> None:
        """Close the file, and wait until old files are compressed or deleted."""
        super().close()
        if self._tidying:
            self._tidying.join()

    def _tidy(self) -> None:
        """Delete old files beyond the limits and compress the others."""
        config = self._config
        kept = 0
        oldest = time.time() - config.max_age * _DAY_S if config.max_age else 0.0
        for path in sorted(self._backups(), reverse=True):
            # Another program may have removed the old log file since it was listed.
            with suppress(FileNotFoundError):
                kept += 1
                too_many = config.max_backups and kept > config.max_backups
                if too_many or path.stat().st_mtime < oldest:
                    path.unlink()
                elif config.compress and path.suffix != _PACKED:
                    _pack(path)

    def _backups(self) -> list[Path]:
        """List this log's rotated files; other programs' logs may lie beside them."""
        stem = re.escape(self._path.stem)
        suffix = re.escape(self._path.suffix)
        name = re.compile(rf"{stem}-([\dT-]{{19}})\.\d{{3}}{suffix}({re.escape(_PACKED)})?")
        return [
            path
            for path in self._path.parent.iterdir()
            if (found := name.fullmatch(path.name)) and _is_time(found[1]) and path.is_file()
        ]


def _is_time(text: str) -> bool:
    try:
        time.strptime(text, _TIME)
    except ValueError:
        return False
    return True


def _pack(path: Path) -> None:
    mode = path.stat().st_mode & 0o666
    with (
        path.open("rb") as source,
        durable.atomic_write(path.with_name(path.name + _PACKED), mode) as file,
        gzip.open(file, "wb") as target,
    ):
        shutil.copyfileobj(source, target)
    path.unlink()
