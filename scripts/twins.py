"""Write the blocking twins of `pykvd/client/aio`: the same calls without async and await.

`python scripts/twins.py [OUT]`: OUT defaults to `pykvd/client/sync`. The syntax tree says where
something has to change, and only there the text changes, so comments stay. ruff sorts the imports,
drops those that are left over, and formats.
"""

import ast
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CLIENT = Path(__file__).resolve().parent.parent / "pykvd" / "client"
NAMES = ("admin.py", "live.py", "recipes.py", "stm.py")
"""Files that need nothing else; what waits or starts tasks is written by hand."""
METHODS = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
}
CLASSES = {"StopAsyncIteration": "StopIteration"}
WORDS = {
    "AsyncClient": "Client",
    "for asyncio": "with blocking calls",
    "tasks": "threads",
    "async with": "with",
}
"""In docstrings."""
NOTICE = "# Written by `make twins` from pykvd/client/aio/{name}: change that one.\n"
RUFF = [sys.executable, "-m", "ruff"]

Edit = tuple[int, int, str]
"""Characters from the first number up to the second one, and what replaces them."""


class Source:
    """A module and its syntax tree."""

    def __init__(self, text: str) -> None:
        if not text.isascii():  # the tree counts bytes
            raise ValueError("the source is not plain ASCII")
        self.text = text
        self.tree = ast.parse(text)
        lengths = [len(line) for line in text.splitlines(keepends=True)]
        self._lines = [sum(lengths[:number]) for number in range(len(lengths))]

    def span(self, node: ast.AST) -> tuple[int, int]:
        """Where a node begins and ends."""
        assert isinstance(node, ast.expr | ast.stmt)
        assert node.end_lineno is not None
        assert node.end_col_offset is not None
        start = self._lines[node.lineno - 1] + node.col_offset
        return start, self._lines[node.end_lineno - 1] + node.end_col_offset

    def edits(self, node: ast.AST) -> Iterator[Edit]:
        """What changes at a node, those below it left aside."""
        match node:
            case ast.AsyncFunctionDef(name=name):
                new = f"def {METHODS.get(name, name)}"
                yield self._replaced(self.span(node)[0], f"async def {name}", new)
            case ast.FunctionDef(name=name) if name in METHODS:
                yield self._replaced(self.span(node)[0], f"def {name}", f"def {METHODS[name]}")
            case ast.AsyncWith() | ast.AsyncFor():
                yield self._replaced(self.span(node)[0], "async ", "")
            case ast.Await():
                yield self._replaced(self.span(node)[0], "await ", "")
            case ast.Name(id=name) if name in CLASSES:
                yield (*self.span(node), CLASSES[name])
            case ast.Subscript(value=ast.Name(id="Awaitable")):
                start, end = self.span(node)
                yield self._replaced(start, "Awaitable[", "")
                yield (end - 1, end, "")
            case ast.ImportFrom(module=str(module)) if module.startswith("pykvd.client.aio"):
                old = f"from {module}"
                yield self._replaced(self.span(node)[0], old, old.replace(".aio", ".sync"))
            case ast.Expr(value=ast.Constant(value=str())):
                start, end = self.span(node)
                text = self.text[start:end]
                for old, new in WORDS.items():
                    text = text.replace(old, new)
                yield (start, end, text)

    def _replaced(self, start: int, old: str, new: str) -> Edit:
        end = start + len(old)
        assert self.text[start:end] == old, self.text[start:end]
        return start, end, new


def blocking(text: str, name: str) -> str:
    """The twin of a module of `aio`."""
    source = Source(text)
    edits = [edit for node in ast.walk(source.tree) for edit in source.edits(node)]
    after_docstring = source.span(source.tree.body[0])[1] + 1
    edits.append((after_docstring, after_docstring, "\n" + NOTICE.format(name=name)))
    for start, end, new in sorted(edits, reverse=True):
        text = text[:start] + new + text[end:]
    path = str(CLIENT / "sync" / name)
    text = _ruff(text, "check", "--quiet", "--fix", "--select=I,F401", "--stdin-filename", path)
    return _ruff(text, "format", "--stdin-filename", path)


def _ruff(text: str, *arguments: str) -> str:
    done = subprocess.run(
        [*RUFF, *arguments, "-"], input=text, stdout=subprocess.PIPE, text=True, check=True
    )
    return done.stdout


def generate(out: Path) -> None:
    """Write all twins to a folder."""
    for name in NAMES:
        (out / name).write_text(blocking((CLIENT / "aio" / name).read_text(), name))


if __name__ == "__main__":
    generate(Path(sys.argv[1]) if len(sys.argv) > 1 else CLIENT / "sync")
