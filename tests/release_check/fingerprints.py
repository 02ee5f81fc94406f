"""Digests of the files on which the result of a case or a step depends."""

import hashlib
from functools import cache
from pathlib import Path

#: The source and the harness, on which everything depends.
SHARED = (
    *("pykvd", "pykvctl", "deploy", "examples", "packaging", "setup.py", "pyproject.toml"),
    *("constraints.txt", "tests/conftest.py", "tests/harness"),
)
#: What the tests of a folder read besides.
FURTHER = {"tests/integration/docs": ("README.md", "docs")}


def of_folder(root: Path, folder: Path) -> str:
    """Changes with the source, the harness, and the files below `folder` of the project `root`."""
    own = (folder.as_posix(), *FURTHER.get(folder.as_posix(), ()))
    return _digest(root, SHARED) + _digest(root, own)


@cache
def _digest(root: Path, names: tuple[str, ...]) -> str:
    digest = hashlib.sha256()
    for top in (root / name for name in names):
        for path in sorted([top, *top.rglob("*")]):
            is_made = any(
                part == "__pycache__" or part.endswith(".egg-info") for part in path.parts
            )
            if path.is_file() and not is_made:
                digest.update(bytes(path.relative_to(root)) + path.read_bytes())
    return digest.hexdigest()[:8]
