"""On a terminal, status and restore show each step, and leave only their results."""

import io

import pytest

from pykvctl.dispatch import run
from pykvctl.terminal import progress_line
from pykvctl.terminal.streams import Streams
from pykvd.store.mvcc.record import encode_key_value
from tests.integration.pykvctl.screens import ERASE, Terminal
from tests.unit.offline.conftest import make_snapshot


@pytest.mark.parametrize(
    ("command", "text", "left"),
    [("status", b"checking", b", 2001, 1, "), ("restore", b"restoring", b"wrote default.etcd")],
)
def test_snapshot_status_and_restore_show_progress_for_each_step_and_then_erase_it(
    monkeypatch, tmp_path, command, text, left
):
    records = [(n << 32, encode_key_value(b"k", 2, n, n - 1, b"v", 0)) for n in range(2, 2002)]
    terminal, begin = Terminal(), progress_line.ProgressLine.begin

    class SlowPipe(io.BytesIO):
        def read(self, size):
            terminal.wait_for_refresh()
            return super().read(size)

    def begin_slowly(*arguments):
        begin(*arguments)
        terminal.wait_for_refresh()

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(progress_line, "QUIET_S", 0)
    monkeypatch.setattr(progress_line, "REFRESH_S", 0.001)
    monkeypatch.setattr(progress_line.ProgressLine, "begin", begin_slowly)
    pipe = SlowPipe(make_snapshot(tmp_path, records).file.read_bytes())
    assert (
        run(["snapshot", command, "-"], Streams(pipe, terminal, terminal), {"TERM": "xterm"}) == 0
    )
    for shown in (ERASE + b"reading the snapshot: ", b"%: ", text + b" the snapshot, finishing: "):
        assert shown in terminal.getvalue()
    assert left in terminal.screen()
    assert b"ing the snapshot" not in terminal.screen()
