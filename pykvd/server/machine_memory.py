"""How much memory the process may use: the machine's, or less in a container (cgroups 1 and 2)."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

CGROUPS: Final = Path("/sys/fs/cgroup")
MEMBERSHIP: Final = Path("/proc/self/cgroup")


def usable_memory(cgroups: Path = CGROUPS, membership: Path = MEMBERSHIP) -> int:
    """The smallest limit that applies to the process, in bytes."""
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min([physical, *_limits(cgroups, membership)])


def _limits(cgroups: Path, membership: Path) -> Iterator[int]:
    """The limits of the process's groups and of all groups around them."""
    for line in _read(membership).splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            root, name = cgroups, "memory.max"
        elif "memory" in controllers.split(","):
            root, name = cgroups / "memory", "memory.limit_in_bytes"
        else:
            continue
        # A container may see its own group as the root, whatever its path is outside.
        group = root / path.lstrip("/")
        for directory in (group, *group.parents):
            limit = _read(directory / name).strip()
            if limit.isdecimal():
                yield int(limit)
            if directory == root:
                break


def _read(path: Path) -> str:
    """The text of a file; empty if there is none."""
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
