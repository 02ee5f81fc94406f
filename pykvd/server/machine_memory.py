"""How much memory the process may use: the machine's, or less in a container (cgroups 1 and 2)."""

from __future__ import annotations

import os
import re
import resource
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

CGROUPS: Final = Path("/sys/fs/cgroup")
MEMBERSHIP: Final = Path("/proc/self/cgroup")


def usable_memory(cgroups: Path = CGROUPS, membership: Path = MEMBERSHIP) -> int:
    """Return the smallest memory limit that applies to this process, in bytes."""
    own = {resource.getrlimit(each)[0] for each in (resource.RLIMIT_DATA, resource.RLIMIT_AS)}
    own.discard(resource.RLIM_INFINITY)
    return min([_physical(), *own, *(limit for _, limit in _limits(cgroups, membership))])


def memory_use(cgroups: Path = CGROUPS, membership: Path = MEMBERSHIP) -> tuple[int, int] | None:
    """Return the bytes of memory that the process uses and has left; None without /proc.

    Cached and mapped files do not count: the kernel drops them before it kills a process.
    """
    used = _sum(Path("/proc/self/status"), "RssAnon:") << 10
    if not used:
        return None
    # systemd's ProcSubset=pid hides /proc/meminfo; then estimate from the physical memory.
    left = _sum(Path("/proc/meminfo"), "MemAvailable:") << 10 or _physical() - used
    for group, limit in _limits(cgroups, membership):
        names = (
            "total_rss|total_shmem" if group.is_relative_to(cgroups / "memory") else "anon|shmem"
        )
        left = min(left, limit - max(used, _sum(group / "memory.stat", names)))
    return used, max(0, left)


def memory_use_within_limits() -> tuple[int, int] | None:
    """Return the memory used and left, also within the process's limits (`ulimit -d`)."""
    if not (memory := memory_use()):
        return None
    used, left = memory
    # Compare `ulimit` limits with the virtual sizes, because they also count memory that is only
    # reserved, such as the stacks of threads.
    for kind, counted in ((resource.RLIMIT_DATA, "VmData:"), (resource.RLIMIT_AS, "VmSize:")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            left = min(left, limit - (_sum(Path("/proc/self/status"), counted) << 10))
    return used, max(0, left)


def _physical() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _sum(path: Path, names: str) -> int:
    """Sum the numbers in a file's lines that begin with a name matching the pattern `names`."""
    return sum(map(int, re.findall(rf"^(?:{names})\s+(\d+)", _read(path), re.MULTILINE)))


def _limits(cgroups: Path, membership: Path) -> Iterator[tuple[Path, int]]:
    """Yield each cgroup of the process, or above it, that has a memory limit, with the limit."""
    for line in _read(membership).splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            root = cgroups
            name = "memory.max"
        elif "memory" in controllers.split(","):
            root = cgroups / "memory"
            name = "memory.limit_in_bytes"
        else:
            continue
        # Check every ancestor up to the root too: a container may see its own cgroup as the root,
        # whatever its path is outside.
        group = root / path.lstrip("/")
        for directory in (group, *group.parents):
            limit = _read(directory / name).strip()
            if limit.isdecimal():
                yield directory, int(limit)
            if directory == root:
                break


def _read(path: Path) -> str:
    """Return the text of a file; empty if it cannot be read."""
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
