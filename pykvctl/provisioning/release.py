"""Reads the wheel or the checkout that is to be installed on the hosts."""

import hashlib
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from pykvctl.errors import BadArgumentsError

#: Only these files of a checkout are sent to the hosts, because the checkout may also contain the
#: cluster's folder with the key of its CA.
_SOURCES = (
    *("pyproject.toml", "setup.py", "constraints.txt", "README.md", "LICENSE"),
    *("packaging/*.py", "pykvd/**/*", "pykvctl/**/*"),
)


class Release(NamedTuple):
    """A wheel or checkout of pykvd that pip installs on the hosts.

    `target` is a path among `files`. Equal content has an equal `name`.
    """

    name: str
    target: str
    files: dict[str, Path]
    is_compiled: bool

    def with_extras(self, variables: Iterable[str]) -> "Release":
        """Return this release with the pip extras that the given settings need.

        With tracing it also gets another name, and so counts as another release.
        """
        if any(each.endswith("_ENABLE_DISTRIBUTED_TRACING") for each in variables):
            name = f"{self.name}-tracing"
            return self._replace(name=name, target=f"{self.target}[backup,tracing]")
        return self._replace(target=f"{self.target}[backup]")


def read_release(source: Path, *, is_compiled: bool) -> Release:
    """Describe the wheel or checkout at `source`. Raises BadArgumentsError, OSError."""
    if source.match("pykvd-*.whl"):
        if is_compiled:
            raise BadArgumentsError("--compile needs a checkout: a wheel is installed as it is")
        target = source.name
        files = {source.name: source}
    elif (source / "pyproject.toml").is_file() and (source / "pykvd").is_dir():
        found = (each for pattern in _SOURCES for each in source.glob(pattern) if each.is_file())
        wanted = sorted(each for each in found if each.suffix not in {".pyc", ".so"})
        target = "source"
        files = {f"source/{each.relative_to(source)}": each for each in wanted}
    else:
        raise BadArgumentsError(f"{source} is neither a wheel nor a checkout of pykvd")
    digest = hashlib.sha256(bytes([is_compiled]))
    for name, path in files.items():
        digest.update(name.encode() + hashlib.sha256(path.read_bytes()).digest())
    return Release(digest.hexdigest()[:12], target, files, is_compiled)
