"""Makes Python import this package's sources instead of the compiled modules beside them.

`pykvd/__init__.py` imports it if PYKVD_PURE=1 is set, before any other module of the package.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import SOURCE_SUFFIXES, FileFinder, ModuleSpec, SourceFileLoader
from types import ModuleType


class SourceFinder:
    """An `importlib.abc.MetaPathFinder` for the sources of `pykvd`."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module of this package in the folder of its parent."""
        if path is None or not name.startswith("pykvd."):
            return None
        return FileFinder(path[0], (SourceFileLoader, SOURCE_SUFFIXES)).find_spec(name)


sys.meta_path.insert(0, SourceFinder)
