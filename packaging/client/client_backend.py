"""setuptools' build backend, run among links to the checkout's packages.

An sdist can only hold what lies below its project, and a build must leave nothing in the checkout.
"""

import os
import shutil
from collections.abc import Callable
from contextlib import chdir
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from setuptools import build_meta

_HERE = Path(__file__).resolve().parent
_FILES = ("LICENSE", "MANIFEST.in", "README.md", "client_backend.py", "pyproject.toml")
#: An sdist has its own copy of the packages.
_SOURCES = _HERE if (_HERE / "PKG-INFO").exists() else _HERE.parents[1]


def _among_links(hook: Callable[..., str]) -> Callable[..., str]:
    def run(directory: str, config_settings: Any = None, *_: object, **__: object) -> str:
        target = os.path.abspath(directory)
        with TemporaryDirectory() as scratch, chdir(scratch):
            for name in _FILES:
                Path(name).write_bytes((_HERE / name).read_bytes())
            for name in ("pykvd", "pykvctl"):
                # On Windows only administrators may make links; a copy would not be editable.
                if os.name == "nt" and hook is not build_meta.build_editable:
                    shutil.copytree(_SOURCES / name, name)
                else:
                    Path(name).symlink_to(_SOURCES / name)
            return hook(target, config_settings)

    return run


build_sdist = _among_links(build_meta.build_sdist)
build_wheel = _among_links(build_meta.build_wheel)
build_editable = _among_links(build_meta.build_editable)
