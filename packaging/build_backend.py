"""setuptools' build backend, which also asks for what mypyc needs if PYKVD_COMPILE=1 is set."""

import os
import tomllib
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from setuptools import build_meta
from setuptools.build_meta import *  # noqa: F403 - the other hooks of PEP 517 are setuptools' own

#: The extras whose packages pykvd itself never imports.
_DEVELOPMENT = {"dev", "docs", "test"}


@contextmanager
def _outside_the_checkout() -> Iterator[None]:
    """Work among links to the sources: what `sudo pip install .` left here would stop `make`."""
    if os.name == "nt":  # only administrators may make links
        yield
        return
    with TemporaryDirectory() as scratch:
        for each in Path.cwd().iterdir():
            if each.name not in {"build", "pykvd.egg-info", ".mypy_cache"}:
                Path(scratch, each.name).symlink_to(each)
        with chdir(scratch):
            yield


def build_wheel(
    wheel_directory: str,
    config_settings: dict[str, Any] | None = None,
    metadata_directory: str | None = None,
) -> str:
    """Build a wheel, and leave no build folder in the checkout."""
    target = os.path.abspath(wheel_directory)
    metadata = metadata_directory and os.path.abspath(metadata_directory)
    with _outside_the_checkout():
        return build_meta.build_wheel(target, config_settings, metadata)


@_outside_the_checkout()
def get_requires_for_build_wheel(config_settings: dict[str, Any] | None = None) -> list[str]:
    """The packages that a build environment needs besides setuptools."""
    if os.environ.get("PYKVD_COMPILE") != "1":
        return build_meta.get_requires_for_build_wheel(config_settings)
    settings = tomllib.loads(Path("pyproject.toml").read_text())
    project, extras = settings["project"], settings["project"]["optional-dependencies"]
    # mypyc generates code from types, so it must see those of every package that pykvd imports.
    optional = [each for name in extras if name not in _DEVELOPMENT for each in extras[name]]
    return [*settings["dependency-groups"]["compile"], *project["dependencies"], *optional]


def prepare_metadata_for_build_wheel(
    metadata_directory: str, config_settings: dict[str, Any] | None = None
) -> str:
    """The metadata are those of the pure build: mypyc need not take a minute to translate."""
    with patch.dict(os.environ, PYKVD_COMPILE="0"):
        return build_meta.prepare_metadata_for_build_wheel(metadata_directory, config_settings)
