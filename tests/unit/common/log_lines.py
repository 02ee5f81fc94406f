"""Writing numbered lines to a log file."""

from pathlib import Path

from pykvd.common.logs import get_logger, open_log
from pykvd.common.logs.rotation import RotationConfig

_log = get_logger("test")
LINE = "x" * 100_000


def write(path: Path, rotation: RotationConfig, mebibytes: int) -> list[Path]:
    """Log so much; the files there are then, the present one last."""
    with open_log(outputs=[str(path)], rotation=rotation):
        for _ in range(mebibytes * 11):
            _log.info(LINE)
    return [each for each in sorted(path.parent.iterdir()) if each != path] + [path]
