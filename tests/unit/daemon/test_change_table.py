"""What the change table needs from the system, and from the start of a server."""

import fcntl
import os
import socket
import sys
import time

import pytest

import pykvd
from pykvd.client.services.read_cache import ALIVE_S
from pykvd.daemon import protocol
from pykvd.store.change_table import _LOCKED, CLOSED, TableWriter, receive

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the change table needs Linux")


def passed(table):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        protocol.send(ours, protocol.Ready(False, table))
        return receive(theirs, 100)


@pytest.mark.parametrize("has_memfd", [True, False])
def test_the_shared_memory_table_for_client_cache_invalidation_keeps_its_byte_layout(
    monkeypatch, has_memfd
):
    if not has_memfd:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    line, table = passed(writer := TableWriter())
    assert (line, set(table.slots)) == (b'{"ready": false}\n', {CLOSED})
    writer.fill(2)
    writer.mark([b"123456789"], None, 7)  # its CRC-32 is 0xCBF43926
    expected = [1, *[2] * 0x3926, 7, *[2] * (0xFFFF - 0x3926)]
    assert memoryview(os.pread(table.descriptor, 1 << 20, 0)).cast("q").tolist() == expected
    assert (table.slot_of(b"123456789"), table.slots[0x3926]) == (0x3926, 7)
    assert not any(map(os.get_inheritable, (writer.descriptor, table.descriptor)))


def test_read_cache_invalidation_table_closed_during_a_liveness_check_reports_no_server(
    monkeypatch,
):
    _, table = passed(TableWriter())
    monkeypatch.setattr(fcntl, "fcntl", lambda *_: _LOCKED)
    assert table.has_writer()
    monkeypatch.setattr(fcntl, "fcntl", lambda *_: table.close() or _LOCKED)
    assert (table.has_writer(), table.slots[0]) == (False, CLOSED)


def test_daemon_sends_its_handshake_reply_even_if_passing_the_shared_memory_descriptor_fails(
    monkeypatch,
):
    def refuse(*_):
        raise OSError("too many references")

    monkeypatch.setattr(socket, "send_fds", refuse)
    assert passed(TableWriter()) == (b'{"ready": false}\n', None)


def test_a_starting_server_waits_for_client_read_caches_of_its_predecessor_to_expire(
    tmp_path, monkeypatch
):
    """A lower bound, which a busy machine cannot break."""
    flock, locked = fcntl.flock, []
    monkeypatch.setattr(
        fcntl, "flock", lambda *each: locked.append(time.monotonic()) or flock(*each)
    )
    for _ in range(2):  # the second start has its store and its imports
        locked.clear()
        config = pykvd.Config(unsafe_no_fsync=True)
        with pykvd.serve(config, data_dir=tmp_path / "data", port=None):
            assert time.monotonic() - locked[0] > 5 * ALIVE_S
