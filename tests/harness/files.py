"""Replaces files under a running program, and shows whether it then touches them."""

import shutil
from pathlib import Path


def swap_for_copy(path: Path) -> Path:
    """Put a copy in the place of a file or a directory; returns where the original is now."""
    copy = path.with_name("copy")
    (shutil.copytree if path.is_dir() else shutil.copy)(path, copy)
    moved = path.rename(path.with_name("moved"))
    copy.rename(path)
    return moved


def contents(top: Path) -> dict[Path, tuple[int, bytes]]:
    """The time of the last change and the bytes of `top`, and of everything in it."""
    return {
        each: (each.stat().st_mtime_ns, each.read_bytes() if each.is_file() else b"")
        for each in (top, *top.rglob("*"))
    }
