"""Without an optional module or a usual /proc the work goes on, and the log says so once."""

import os
import sys
from contextlib import closing
from pathlib import Path

import pytest

from pykvd.api.metrics import process
from pykvd.common.optional import warn_of_fallbacks, warn_once
from pykvd.server.machine_memory import usable_memory
from pykvd.store.mvcc.backend import read_ahead
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.wal.filesystem import kind_of_file_system


@pytest.fixture(autouse=True)
def _nothing_said_yet():
    warn_once.cache_clear()


@pytest.fixture
def replace_file(monkeypatch, tmp_path):
    def replace(name, content):
        other, real = tmp_path / "other", Path.open
        other.write_bytes(content)
        monkeypatch.setattr(
            Path, "open", lambda path, *a, **k: real(other if str(path) == name else path, *a, **k)
        )

    return replace


def test_file_read_ahead_without_ctypes_does_not_fail_and_warns_once(monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "ctypes", None)
    monkeypatch.setattr(read_ahead, "LARGE_BYTES", 0)
    with read_ahead.ReadAhead(Path(__file__)):
        pass
    assert caplog.text.count("libffi-dev") == 1


@pytest.mark.parametrize("mounted", [False, True])
def test_a_missing_proc_file_system_logs_only_one_warning(monkeypatch, caplog, mounted):
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "exists", lambda _: mounted)
        warn_of_fallbacks()
        warn_of_fallbacks()
    assert caplog.text.count("mount /proc") == (not mounted)


@pytest.mark.parametrize("name", [b"/a b", "/größe".encode(), b"/gr\xf6\xdfe", b"/a\rb"])
def test_file_system_type_is_detected_for_mount_points_with_spaces_or_non_ascii_bytes(
    replace_file, name
):
    line = b"1 1 0:1 / %b rw - %b none rw\n"
    mounts = line % (b"/", b"ext4") + line % (name.replace(b" ", rb"\040"), b"9p")
    replace_file("/proc/self/mountinfo", mounts)
    assert kind_of_file_system(Path(os.fsdecode(name), "data")) == "9p"
    assert kind_of_file_system(Path("/data")) == "ext4"


def test_the_memory_limit_is_read_if_the_cgroup_name_is_not_utf8(tmp_path):
    (tmp_path / "cgroup").write_bytes(b"0::/gr\xf6\xdfe\n")
    (tmp_path / "memory.max").write_text("1000")
    assert usable_memory(tmp_path, tmp_path / "cgroup") == 1000


def test_process_metrics_work_if_the_process_name_is_cut_inside_a_character(replace_file):
    replace_file("/proc/self/stat", b"1 (gr\xc3) S" + b" 1" * 50)
    assert "process_threads" in [family.name for family in process.families()]


def test_a_store_works_at_a_path_that_is_not_valid_in_the_locale(tmp_path):
    (home := tmp_path / os.fsdecode(b"gr\xf6\xdfe")).mkdir()
    with closing(Environment.open_latest(home, sync=False)) as store:
        store.write([(1, b"value")], [], {})
        with closing(store.successor(store.copy_to)) as copy:
            assert copy.get(1) == b"value"
