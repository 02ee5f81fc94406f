"""Checks the rules of the source that ruff cannot express, in the given folders.

Code may not rename a file by itself, call `os.open` on Windows, or pack several assignments into
one statement. ruff's banned-api does not see methods such as `Path.rename`, and has one list for
all folders.
"""

import ast
import sys
import tomllib
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

NAMES = {"rename", "renames", "replace", "move", "move_into"}
OWNERS = {"os", "shutil", "pathlib", "Path"}
#: The durable rename, and methods that have nothing to do with files.
ALLOWED = {
    "durable.rename",
    "self.pool.replace",
    "self.engine.pool.replace",
    "self._pool.replace",
    "self._forwarder.replace",
    "upstream.replace",
}
ALLOWED_IN = {
    "pykvd/common/files/durable.py": "os.replace",
    # The log renames and syncs through an interface, which the simulation replaces.
    "pykvd/store/wal/filesystem.py": "os.rename",
    "pykvd/store/wal/log.py": "self._files.rename",
}
CLIENT = tomllib.loads((Path(__file__).parents[1] / "packaging/client/pyproject.toml").read_text())
#: Patterns of the packages that run on Windows.
ON_WINDOWS = CLIENT["tool"]["setuptools"]["packages"]["find"]["include"]


def renames(nodes: list[ast.AST]) -> Iterator[tuple[int, str]]:
    """The line and the text of everything that looks like a rename."""
    aliases = {each.asname for each in nodes if isinstance(each, ast.alias) and each.name in OWNERS}
    calls = {each.func: each for each in nodes if isinstance(each, ast.Call)}
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.module in OWNERS:
            yield from ((node.lineno, each.name) for each in node.names if each.name in NAMES)
        elif isinstance(node, ast.Attribute) and node.attr in NAMES:
            text = ast.unparse(node)
            if text.partition(".")[0] in OWNERS | aliases or _fits_path(calls.get(node)):
                yield node.lineno, text


def _fits_path(call: ast.Call | None) -> bool:
    """Whether a method may be one of `Path`, unlike the `replace` of strings and dates."""
    if call is None or not ast.unparse(call.func).endswith(".replace"):
        return True
    return (len(call.args), [each.arg for each in call.keywords]) in ((1, []), (0, ["target"]))


def bare_opens(nodes: list[ast.AST]) -> Iterator[int]:
    """The lines that use `os.open` without `O_BINARY`."""
    modules = (x.asname or x.name for x in nodes if isinstance(x, ast.alias) and x.name == "os")
    names = {f"{module}.open" for module in modules}
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.module == "os":
            yield from (node.lineno for each in node.names if each.name == "open")
        elif isinstance(node, ast.Call) and ast.unparse(node.func) in names:
            yield from () if "O_BINARY" in ast.unparse(node) else (node.lineno,)


def packed_assignments(nodes: list[ast.AST]) -> Iterator[int]:
    """The lines like `a, b = x, y`, except swaps, in which a value reads one of the targets."""
    for node in nodes:
        match node:
            case ast.Assign(targets=[ast.Tuple(elts=targets), *_], value=ast.Tuple() as values):
                written = {ast.unparse(each) for each in targets}
                if written.isdisjoint(ast.unparse(each) for each in ast.walk(values)):
                    yield node.lineno


def findings(path: Path) -> Iterator[str]:
    """What is wrong in a file."""
    nodes = list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    for line, text in renames(nodes):
        if text not in ALLOWED and text != ALLOWED_IN.get(str(path)):
            yield f"{path}:{line}: a power cut can undo `{text}`: use pykvd.common.files.durable"
    for line in packed_assignments(nodes):
        yield f"{path}:{line}: give each assignment a statement of its own"
    if any(fnmatch(".".join(path.parent.parts), pattern) for pattern in ON_WINDOWS):
        for line in bare_opens(nodes):
            yield f"{path}:{line}: Windows opens it as text: use platforms.open_descriptor"


if __name__ == "__main__":
    paths = [path for folder in sys.argv[1:] for path in sorted(Path(folder).rglob("*.py"))]
    sys.exit("\n".join(each for path in paths for each in findings(path)) or None)
