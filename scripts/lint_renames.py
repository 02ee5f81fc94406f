"""Fails if code in the given folders renames a file without `pykvd.common.files.durable`.

ruff's banned-api cannot do this, because it does not see methods such as `Path.rename`.
"""

import ast
import sys
from collections.abc import Iterator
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


def renames(source: str) -> Iterator[tuple[int, str]]:
    """The line and the text of everything that looks like a rename."""
    nodes = list(ast.walk(ast.parse(source)))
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


if __name__ == "__main__":
    findings = [
        f"{path}:{line}: a power cut can undo `{text}`: use pykvd.common.files.durable"
        for folder in sys.argv[1:]
        for path in sorted(Path(folder).rglob("*.py"))
        for line, text in renames(path.read_text(encoding="utf-8"))
        if text not in ALLOWED and text != ALLOWED_IN.get(str(path))
    ]
    sys.exit("\n".join(findings) or None)
