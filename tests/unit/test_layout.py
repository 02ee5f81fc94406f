"""Imports between the folders of `pykvd` run downward, as docs/architecture.md promises."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import pykvd

ROOT = Path(pykvd.__file__).parent
#: From the top down; a folder or file imports only what stands on a lower line.
FLOORS = (
    "__main__ testing",
    "backup",
    "cli embed embedded offline",
    "server",
    "proxy workers",
    "endpoints",
    "metrics v2",
    "upkeep",
    "api discovery",
    "node gateway client console etcdfiles",
    "apply peer http",
    "datadir watch transport archive",
    "tls cluster auth mvcc autopilot",
    "errors listening",
    "doctor config lease wal methods pure lock_txns shield pem keyusage interpreter levels",
    "logs raft pb histogram status oserrors version nesting bolt corruption formats gotext keyrange",
    "steps system fairqueue protowire hostport",
)
PURE = ("doctor", "raft", "lease", "cluster", "apply", "autopilot")
IMPURE_MODULES = {"asyncio", "os", "pathlib", "random", "secrets", "socket", "threading", "time"}


def imports(node: ast.AST) -> set[str]:
    """What is imported below `node` when the program runs, as dotted names."""
    found = set()
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Import):
            found |= {name.name for name in child.names}
        elif isinstance(child, ast.ImportFrom):
            found |= {f"{child.module}.{name.name}" for name in child.names}
        elif not (isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING"):
            found |= imports(child)
    return found


def imports_of(room: str) -> set[str]:
    files = (ROOT / room).rglob("*.py") if (ROOT / room).is_dir() else [ROOT / f"{room}.py"]
    return {name for file in files for name in imports(ast.parse(file.read_text()))}


def test_imports_run_downward() -> None:
    floor = {room: depth for depth, line in enumerate(FLOORS) for room in line.split()}
    there = {path.stem for path in ROOT.iterdir() if path.suffix == ".py" or path.is_dir()}
    assert there - {"__init__", "__pycache__", "py"} == floor.keys()
    upward = [
        f"{room} -> {name}"
        for room in floor
        for name in imports_of(room)
        if name.startswith("pykvd.")
        and (target := name.split(".")[1]) != room
        and floor.get(target, len(FLOORS)) <= floor[room]
    ]
    assert upward == []


def test_type_checkers_find_misspelt_imports() -> None:
    """A module's `__getattr__` that they see makes them take any name for one of the module's."""
    lazy = {
        file: text for file in ROOT.rglob("*.py") if "__getattr__" in (text := file.read_text())
    }
    visible = [
        str(file.relative_to(ROOT))
        for file, text in lazy.items()
        for node in ast.parse(text).body
        if not isinstance(node, ast.If | ast.ClassDef) and "__getattr__" in ast.unparse(node)
    ]
    assert lazy
    assert visible == []


@pytest.mark.parametrize("room", PURE)
def test_pure_packages_have_no_clock_files_or_threads(room: str) -> None:
    assert {name.split(".")[0] for name in imports_of(room)} & IMPURE_MODULES == set()
