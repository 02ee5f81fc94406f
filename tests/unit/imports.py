"""Finding the modules that a source file imports."""

from __future__ import annotations

import ast
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path


def imports(node: ast.AST) -> set[str]:
    """What is imported below `node` when the program runs, as dotted names."""
    found = set()
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.expr):  # most nodes are, and none has a statement in it
            continue
        if isinstance(child, ast.Import):
            found |= {name.name for name in child.names}
        elif isinstance(child, ast.ImportFrom):
            found |= {f"{child.module}.{name.name}" for name in child.names}
        elif not (isinstance(child, ast.If) and ast.unparse(child.test) == "TYPE_CHECKING"):
            found |= imports(child)
    return found


@cache
def imports_of_file(file: Path) -> set[str]:
    return imports(ast.parse(file.read_text()))
