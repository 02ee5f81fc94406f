"""Finds the files of a data directory that `pykvd/common/files/layout.py` does not list."""

import re
from fnmatch import fnmatchcase
from pathlib import Path

from pykvd.common.files import durable, layout

#: The first column of that module's two tables.
LISTED = [each.rstrip("/") for each in re.findall(r"(?m)^    ([a-z<]\S*) ", layout.__doc__)]
LISTED.remove("file")  # a heading


def unlisted(data_dir: Path) -> set[str]:
    """The unlisted names in a data directory, in its `member`, and in those that were set aside."""
    names = {each.name for each in data_dir.glob("*")}
    for member in (layout.MEMBER, layout.MEMBERS_ASIDE):
        names |= {f"{layout.MEMBER}/{each.name}" for each in data_dir.glob(f"{member}/*")}
    return {name for name in names if not (durable.is_part(name) or _is_listed(name))}


def _is_listed(name: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in LISTED)
