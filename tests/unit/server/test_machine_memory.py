"""The memory that a process may use, with limits of control groups as files in a directory."""

import mmap
import os
import resource
import sys
from pathlib import Path

import psutil
import pytest

from pykvd.server.machine_memory import memory_use, memory_use_within_limits, usable_memory

PHYSICAL = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
SMALL = 123_000_000


@pytest.mark.parametrize(
    ("membership", "limits", "expected"),
    [
        ("0::/\n", {"memory.max": f"{SMALL}\n"}, SMALL),
        ("0::/a/b\n", {"a/memory.max": f"{SMALL}\n", "a/b/memory.max": "max\n"}, SMALL),
        ("0::/outside/path\n", {"memory.max": f"{SMALL}\n"}, SMALL),
        ("0::/a\n", {"a/memory.max": "max\n", "b/memory.max": "5\n"}, PHYSICAL),
        ("0::/\n", {"memory.max": f"{1 << 62}\n"}, PHYSICAL),
        (
            "4:cpu,memory:/docker/x\n1:name=systemd:/\n",
            {"memory/memory.limit_in_bytes": f"{SMALL}\n", "memory.max": "5\n"},
            SMALL,
        ),
        ("", {}, PHYSICAL),
    ],
)
def test_the_smallest_cgroup_limit_determines_usable_memory(
    tmp_path: Path, membership: str, limits: dict[str, str], expected: int
) -> None:
    file = tmp_path / "membership"
    file.write_text(membership)
    for name, limit in limits.items():
        path = tmp_path / "groups" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(limit)
    assert usable_memory(tmp_path / "groups", file) == expected


@pytest.mark.parametrize("limited", [resource.RLIMIT_DATA, resource.RLIMIT_AS])
def test_a_process_rlimit_caps_usable_memory(tmp_path, monkeypatch, limited):
    none = resource.RLIM_INFINITY
    monkeypatch.setattr(resource, "getrlimit", lambda of: (SMALL if of == limited else none, none))
    assert usable_memory(tmp_path, tmp_path / "none") == SMALL


def test_without_cgroups_usable_memory_is_the_physical_memory(tmp_path: Path) -> None:
    assert usable_memory(tmp_path, tmp_path / "none") == PHYSICAL


@pytest.mark.parametrize(
    ("membership", "limit", "stat"),
    [
        ("0::/", "memory.max", "anon {}\nfile 900\nshmem 30\nanon_thp 7"),
        ("4:memory:/", "memory/memory.limit_in_bytes", "shmem 30\ntotal_rss {}\ntotal_shmem 30"),
    ],
)
def test_memory_use_counts_the_whole_cgroup_except_cached_files(
    tmp_path: Path, membership: str, limit: str, stat: str
) -> None:
    (tmp_path / "memory").mkdir()
    (tmp_path / "membership").write_text(membership)
    (tmp_path / limit).write_text(str(PHYSICAL + 1000))
    (tmp_path / limit).with_name("memory.stat").write_text(stat.format(PHYSICAL))
    use = memory_use(tmp_path, tmp_path / "membership")
    assert use
    assert use[1] == 970


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_memory_left_under_an_rlimit_accounts_for_mapped_but_untouched_memory(monkeypatch):
    limits = {resource.RLIMIT_DATA: psutil.Process().memory_info().data + (50 << 20)}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limits.get(kind, -1), -1))
    with mmap.mmap(-1, 30 << 20, flags=mmap.MAP_PRIVATE):
        _, left = memory_use_within_limits()
    assert 10 << 20 < left < 30 << 20
