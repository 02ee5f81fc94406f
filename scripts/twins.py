"""Write the blocking twins of `pykvd/client/aio`: the same calls without async and await.

`python scripts/twins.py [OUT]`: OUT defaults to `pykvd/client/sync`. `PASSAGES` and `CLASSES` are
replaced as text; for the rest the syntax tree says where the text changes, so comments stay. ruff
sorts the imports, drops those that are left over, and formats.
"""

import ast
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CLIENT = Path(__file__).resolve().parent.parent / "pykvd" / "client"
NAMES = tuple(
    f"{name}.py"
    for name in (
        "admin",
        "client",
        "lease",
        "live",
        "queues",
        "recipes",
        "scan",
        "schedules",
        "stm",
        "watch",
    )
)
"""What waits, connects or starts tasks is in the other files, which are written by hand."""
METHODS = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
    "aclose": "close",
}
CLASSES = {
    "AsyncClient": "Client",
    "AsyncIterator": "Iterator",
    "AsyncTransport": "Transport",
    "StopAsyncIteration": "StopIteration",
}
"""In code and in docstrings."""
WORDS = {
    "for asyncio": "with blocking calls",
    "task": "thread",
    "async with": "with",
}
"""In docstrings."""
PASSAGES = {
    "client.py": {
        "import asyncio": "import threading",
        "asyncio.Event": "threading.Event",
        ", for coroutines of one event loop.": ". Any number of threads may share one.",
        "import IN_PROCESS": "import IN_PROCESS\nfrom pykvd.client.wire.proxy import Router",
        "-> AwaitableWatch": "-> Watch",
        "AwaitableWatch(": "AwaitableContext(",
        "times: Times | None = None,": """times: Times | None = None,
        proxy: Literal["auto", "always", "never"] = "auto",""",
        "keepalive timeouts.": """keepalive timeouts.
            proxy: whether to use `HTTPS_PROXY`; "auto" connects directly where the proxy fails.""",
        "transport, tls, times)": "transport, tls, times, Router(proxy))",
        "transport: AsyncTransport |": "transport: Transport | Callable[..., Transport] |",
        "(see `pykvd.client.transport`).": """(see `pykvd.client.transport`); or a
                class such as `GrpcioTransport`, called with each endpoint, `tls` and `times`.""",
        """, from when it is awaited, entered or iterated.

        ```python
        async with client.watch("config/", prefix=True) as watch:
            async for event in watch:
                ...
        ```""": "; returns once the server has confirmed it.",
        "The work is cancelled": "The term tells the work to return",
        "at each win.": "at each win, in this thread.",
        "on the loop": "in the mirror's thread",
        "Await a function": "Call a function",
    },
    "watch.py": {"anext(self)": "next(self)"},
}
"""Where the two clients differ. Each must occur once, so that a rewording is noticed."""
NOTICE = "# Written by `make generate` from pykvd/client/aio/{name}: change that one.\n"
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
            case ast.Name(id="by_caller"):  # a blocking call runs in the thread that makes it
                start, end = self.span(node)
                yield (start - len("@"), end, "")
            case ast.Await():
                yield self._replaced(self.span(node)[0], "await ", "")
            case (
                ast.Subscript(value=ast.Name(id="Awaitable" | "AwaitableContext"), slice=inner)
                | ast.Call(func=ast.Name(id="AwaitableContext"), args=[ast.Lambda(body=inner)])
            ):
                (start, end), (inner_start, inner_end) = self.span(node), self.span(inner)
                yield (start, inner_start, "")
                yield (inner_end, end, "")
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
    for old, new in PASSAGES.get(name, {}).items():
        if text.count(old) != 1:
            raise ValueError(f"aio/{name} must have this once; update PASSAGES: {old!r}")
        text = text.replace(old, new)
    for old, new in CLASSES.items():
        text = text.replace(old, new)
    source = Source(text)
    edits = [edit for node in ast.walk(source.tree) for edit in source.edits(node)]
    after_docstring = source.span(source.tree.body[0])[1] + 1
    edits.append((after_docstring, after_docstring, "\n" + NOTICE.format(name=name)))
    for start, end, new in sorted(edits, reverse=True):
        text = text[:start] + new + text[end:]
    path = str(CLIENT / "sync" / name)
    fixes = ("--fix", "--unsafe-fixes", "--select=I,F401,UP028")  # UP028 writes `yield from`
    text = _ruff(text, "check", "--quiet", *fixes, "--stdin-filename", path)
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
