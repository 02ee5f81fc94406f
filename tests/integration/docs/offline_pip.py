"""An environment in which pip installs without an index."""

import venv
from pathlib import Path

import pytest

PACKAGES = Path(pytest.__file__).parents[1]
PIP = """#!/bin/sh
exec "${0%/*}/python" -I -m pip "$@" --no-index --no-deps --no-build-isolation --no-cache-dir
"""


def offline_environment(home: Path) -> None:
    """A virtual environment without pykvd, whose pip borrows all other packages from ours."""
    venv.create(home, symlinks=True)
    (site,) = home.glob("lib/python*/site-packages")
    for package in PACKAGES.iterdir():
        if "pykv" not in package.name:
            (site / package.name).symlink_to(package)
    (home / "bin/pip").write_text(PIP)
    (home / "bin/pip").chmod(0o755)
