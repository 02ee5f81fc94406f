"""Imports between the folders of `pykvd` run downward, as docs/architecture.md promises."""

from __future__ import annotations

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

import pykvd
from tests.unit.imports import imports_of_file

ROOT = Path(pykvd.__file__).parent
#: For `pykvd` and each folder with layers of its own: its parts from the top down. A part imports
#: only those on lower lines. `*` stands for the folder's other files, which may import each other.
LAYERS = {
    "": (
        "__main__ testing logs",
        "backup",
        "cli connecting embed embedded offline",
        "daemon",
        "server",
        "proxy",
        "api",
        "cluster",
        "client store",
        "net",
        "config doctor raft",
        "common",
        "pb",
    ),
    "server": ("*", "forming workers"),
    "api": ("http", "metrics v2 gateway", "v3", "console"),
    "cluster": ("archiver space", "maintenance", "discovery", "node", "peer", "autopilot"),
    "store": ("etcdfiles", "apply", "datadir watch archive auth", "*", "mvcc wal"),
    "net": ("http", "transport", "tls", "*"),
}
PURE = (
    "daemon/changes",
    "daemon/callers",
    "doctor",
    "common/fairqueue",
    "common/slices",
    "raft",
    "store/apply",
    "store/archive/succession",
    "store/archive/timestamps",
    "store/lessor",
    "store/membership",
    "store/announcement",
    "cluster/autopilot",
)
IMPURE_MODULES = {"asyncio", "os", "pathlib", "random", "secrets", "socket", "threading", "time"}


def imports_of(part: Path) -> set[str]:
    files = part.rglob("*.py") if part.is_dir() else [part.with_suffix(".py")]
    return {name for file in files for name in imports_of_file(file)}


@pytest.mark.parametrize("folder", LAYERS)
def test_packages_import_only_from_lower_architecture_layers(folder: str) -> None:
    depth = {name: depth for depth, line in enumerate(LAYERS[folder]) for name in line.split()}
    parts = {
        path.stem: "*" if "*" in depth and not path.is_dir() else path.stem
        for path in (ROOT / folder).iterdir()
        if (path.suffix == ".py" and path.stem != "__init__") or (path / "__init__.py").exists()
    }
    assert set(parts.values()) == depth.keys()
    package = f"pykvd.{folder}." if folder else "pykvd."
    upward = [
        f"{name} -> {imported}"
        for name, layer in parts.items()
        for imported in imports_of(ROOT / folder / name)
        if imported.startswith(package)
        and (target := parts.get(imported.removeprefix(package).split(".")[0], layer)) != layer
        and depth[target] <= depth[layer]
    ]
    assert upward == []


def named_modules(file: Path) -> set[str]:
    """The modules that a file imports names from, also for type checkers."""
    nodes = ast.walk(ast.parse(file.read_text()))
    return {node.module or "" for node in nodes if isinstance(node, ast.ImportFrom)}


def test_the_modules_of_the_node_have_no_import_cycle() -> None:
    graph = {
        ".".join(file.relative_to(ROOT.parent).with_suffix("").parts): named_modules(file)
        for file in (ROOT / "cluster" / "node").rglob("*.py")
    }
    assert "pykvd.cluster.node.driver" in graph["pykvd.cluster.node.node"]
    TopologicalSorter(graph).prepare()


#: The circles of imports that remain, each named by its first module. In each, a hub owns parts
#: that call it back; opening one would take a protocol that only repeats the hub.
CIRCLES = {
    "pykvctl.terminal.interrupts",
    "pykvd.client.core.attempts",
    "pykvd.common.logs",
    "pykvd.net.transport.connection",
    "pykvd.raft.candidate",
    "pykvd.server.workers.link",
    "pykvd.store.mvcc.backend.backend",
}


@pytest.mark.slow
def test_no_new_circle_of_imports_appears_even_for_type_checkers() -> None:
    files = {
        ".".join(file.relative_to(ROOT.parent).with_suffix("").parts).removesuffix(
            ".__init__"
        ): file
        for package in ("pykvd", "pykvctl")
        for file in (ROOT.parent / package).rglob("*.py")
    }
    graph = {name: imported_modules(file, files.keys()) for name, file in files.items()}

    def reached_from(name: str) -> set[str]:
        reached, waiting = set(), [name]
        while waiting:
            new = graph[waiting.pop()] - reached
            reached |= new
            waiting += new
        return reached

    reach = {name: reached_from(name) for name in graph}
    circles = [{other for other in reach[name] if name in reach[other]} for name in graph]
    assert {min(circle) for circle in circles if circle} == CIRCLES


def imported_modules(file: Path, known) -> set[str]:
    found = set()
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            found |= {each.name for each in node.names}
        elif isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{each.name}" for each in node.names]
            found |= {name if name in known else node.module for name in names}
    return found & known


def test_the_client_core_imports_no_service_modules() -> None:
    named = {name for file in (ROOT / "client/core").glob("*.py") for name in named_modules(file)}
    assert "pykvd.client.core.steps" in named
    assert [name for name in named if name.startswith("pykvd.client.services")] == []


def test_only_settings_and_the_two_clients_import_history_within_the_client_package() -> None:
    importers = {
        file.relative_to(ROOT / "client").parts[0]
        for file in (ROOT / "client").rglob("*.py")
        if file != ROOT / "client/services/undoing.py"  # an import path of earlier releases
        and "pykvd.client.history" in file.read_text()
    }
    assert importers == {"history", "settings", "aio", "sync"}


def test_only_modules_that_assemble_a_member_import_the_node() -> None:
    """Everything else gets the parts that it uses."""
    assert {
        file.relative_to(ROOT).as_posix()
        for file in ROOT.rglob("*.py")
        if "node.node" in file.read_text()  # parsing all files takes seconds
        and "pykvd.cluster.node.node" in named_modules(file)
    } == {
        "api/metrics/metrics.py",
        "api/http/__init__.py",
        "api/http/servers.py",
        "api/v3/services.py",
        "server/maintenance.py",
        "server/member.py",
        "server/running.py",
        "server/unattended.py",
        "server/wiring.py",
    }


def test_lazy_module_getattr_is_hidden_from_type_checkers_so_they_catch_bad_imports() -> None:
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


@pytest.mark.parametrize("part", PURE)
def test_io_free_packages_import_no_clock_file_or_threading_modules(part: str) -> None:
    assert {name.split(".")[0] for name in imports_of(ROOT / part)} & IMPURE_MODULES == set()


def test_only_two_modules_check_whether_the_platform_is_windows():
    files = [path for name in ("pykvd", "pykvctl") for path in (ROOT.parent / name).rglob("*.py")]
    asking = re.compile(r"\bWINDOWS\b|[\"']win32[\"']|\bos\.name\b|\bmsvcrt\b")
    found = {path.relative_to(ROOT.parent) for path in files if asking.search(path.read_text())}
    assert found == {Path("pykvd/common/platforms.py"), Path("pykvctl/terminal/platforms.py")}


def test_no_file_imports_from_a_test_file():
    """Shared code belongs in a module of its own, so that each test file can change alone."""
    importing = re.compile(
        r"^ *(from tests[.\w]*(\.| import )test_|import tests[.\w]*\.test_)", re.MULTILINE
    )
    files = Path(__file__).parents[1].rglob("*.py")
    found = {file.name for file in files if importing.search(file.read_text())}
    # These two run the tests of another file, to show that those tests catch a planted fault.
    assert found == {"test_broken_elections.py", "test_broken_liveness.py"}
