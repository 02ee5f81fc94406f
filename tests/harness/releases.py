"""The released commits of this repository, as servers beside today's."""

import io
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from pykvd.common.levels import Level
from tests.harness.server import PYKVD, Kind

REPOSITORY = Path(__file__).parents[2]
RELEASES = {
    "0.1.0": "511c4d4",
    "0.2.0": "9d2c7df",
    "0.3.0": "94881fca",
    "0.4.0": "0b081b35",
    "0.5.0": "5b8f239c",
    "0.6.0": "a15c3342",
    "0.7.0": "e45516e3",
    "0.8.0": "7137886f",
    "0.9.0": "b3f13701",
    "0.10.0": "ee2fc708",
    "0.11.0": "7eb519d1",
    "0.11.1": "795847a6",
    "0.12.0": "1349d27e",
    "0.13.0": "ef66dc37",
    "0.14.0": "00e8f72e",
    "0.14.1": "c59d1aaf",
    "0.15.0": "40a580cf",
    "0.16.0": "839b85ec",
}
HIGHEST_LEVELS = {
    "0.1.0": 1,
    "0.2.0": 1,
    "0.3.0": 2,
    "0.4.0": 3,
    "0.5.0": 3,
    "0.6.0": 4,
    "0.7.0": 5,
    "0.8.0": 5,
    "0.9.0": 5,
    "0.10.0": 5,
    "0.11.0": 5,
    "0.11.1": 5,
    "0.12.0": 5,
    "0.13.0": 5,
    "0.14.0": 5,
    "0.14.1": 5,
    "0.15.0": 6,
    "0.16.0": 7,
}
FIRST, *_, LAST = RELEASES
#: The last release whose highest feature level is below today's.
BELOW_LEVEL = [each for each, level in HIGHEST_LEVELS.items() if level < max(Level)][-1]
#: The releases that may run in one cluster with today's.
PEERS = list(RELEASES)[list(RELEASES).index("0.15.0") :]


def newest_in_ci(versions) -> list[object]:
    """Releases to parametrize a costly test with; all but the newest are left to `make long`."""
    *older, newest = versions
    return [*(pytest.param(each, marks=pytest.mark.long) for each in older), newest]


def released(version: str, directory: Path, paths=("pykvd", "pykvctl")) -> Kind:
    """Unpack a release into `directory`; skips the test where git does not have it."""
    commit = RELEASES[version]
    try:
        command = ["git", "-C", str(REPOSITORY), "archive", commit, *paths]
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"needs git and commit {commit} ({version}): `git fetch --unshallow`")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extraction_filter = lambda member, _: member
        files.extractall(directory)
    if "." not in paths:  # whole trees are built, or copied to other hosts
        _share_bytecode(directory, paths, REPOSITORY / ".pytest_cache" / "releases" / commit)
    start = f"import sys; sys.path.insert(0, {str(directory)!r}); import pykvd.__main__"
    return Kind(f"pykvd {version}", (sys.executable, "-c", start), (), PYKVD.ready)


def _share_bytecode(directory: Path, paths, cache: Path) -> None:
    """Compiling a release takes seconds; git gives its files the same dates at each unpacking."""
    for package in [
        each.parent for top in paths for each in (directory / top).rglob("__init__.py")
    ]:
        shared = cache / package.relative_to(directory) / "__pycache__"
        shared.mkdir(parents=True, exist_ok=True)
        (package / "__pycache__").symlink_to(shared)
