"""Systems that refuse or ignore what others take: every acknowledged write is synced, or told."""

from __future__ import annotations

import mmap
import os
import shutil
import signal
import subprocess
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from pykvd.pb import rpc_pb2
from pykvd.store.wal import HardState, Wal, filesystem
from tests.harness import PYKVD, Client, Failure, Server
from tests.harness.methods import HASH_KV, PUT, RANGE
from tests.harness.server import memory_directory

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

COMPILER = shutil.which("cc")
#: As gVisor: pwritev2 with a flag is refused. Every fdatasync adds a byte to the file $SYNCS.
REFUSING = r"""
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>
ssize_t pwritev2(int fd, const struct iovec *parts, int count, off_t offset, int flags) {
    if (flags) { errno = EOPNOTSUPP; return -1; }
    return pwritev(fd, parts, count, offset);
}
ssize_t pwritev64v2(int fd, const struct iovec *parts, int count, off64_t offset, int flags) {
    return pwritev2(fd, parts, count, offset, flags);
}
int fdatasync(int fd) {
    int counts = open(getenv("SYNCS"), O_WRONLY | O_APPEND | O_CREAT, 0600);
    if (write(counts, "s", 1) != 1) abort();
    close(counts);
    return syscall(SYS_fdatasync, fd);
}
"""


@pytest.fixture
def server() -> Iterator[Server]:
    with memory_directory() as home:
        made = Server(PYKVD, home)
        yield made
        made.kill()


def put(server: Server, count: int, size: int = 100) -> None:
    with Client(server.endpoint) as client:
        for number in range(count):
            client.call(PUT, rpc_pb2.PutRequest(key=b"%d" % number, value=b"v" * size))


def count_of(server: Server) -> int:
    request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    with Client(server.endpoint) as client:
        return int(client.call(RANGE, request).count)


@pytest.mark.skipif(not COMPILER, reason="needs a C compiler (cc)")
def test_writes_are_synced_where_the_rwf_dsync_flag_is_refused(server: Server) -> None:
    library, syncs = server.home / "refusing.so", server.home / "syncs"
    assert COMPILER
    subprocess.run(
        [COMPILER, "-shared", "-fPIC", "-o", str(library), "-xc", "-"],
        input=REFUSING,
        text=True,
        check=True,
    )
    preload = ("env", f"LD_PRELOAD={library}", f"SYNCS={syncs}")
    server.kind = replace(PYKVD, command=(*preload, *PYKVD.command))
    server.start()
    before = syncs.stat().st_size
    put(server, 20)
    assert syncs.stat().st_size >= before + 20
    server.kill()
    server.start()
    assert count_of(server) == 20


def test_file_systems_that_may_ignore_rwf_dsync_get_an_explicit_sync(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = []
    has_flag = hasattr(os, "RWF_DSYNC")  # not in a Python that was built for an old C library
    monkeypatch.setattr(os, "fdatasync", synced.append)
    for kind, expected in (("9p", 3), ("", 3), ("ext4", 0 if has_flag else 3)):
        monkeypatch.setattr(filesystem, "kind_of_file_system", lambda _, kind=kind: kind)
        wal = Wal.create(tmp_path / f"on-{kind}", b"")
        synced.clear()
        for term in (1, 2, 3):
            wal.commit([HardState(term, 0, 0)])
        assert len(synced) == expected
        wal.close()


@pytest.mark.long
def test_a_server_stores_data_and_restarts_under_a_low_address_space_ulimit(server: Server) -> None:
    limited = ("bash", "-c", 'ulimit -v 1500000 && exec "$@"', "bash")
    server.kind = replace(PYKVD, command=(*limited, *PYKVD.command))
    server.start()
    # The address space that the store leaves is for the requests, and the store grows.
    put(server, 40, 1 << 20)
    server.stop()
    server.start()
    assert count_of(server) == 40


def test_a_store_file_truncated_while_in_use_ends_the_server_with_an_explanation(
    server: Server,
) -> None:
    """The system ends the process when it reads what the file no longer has."""
    server.start()
    put(server, 40, 1 << 20)
    (file,) = server.data.glob("member/db/*/data.mdb")
    with Client(server.endpoint) as client:
        # This commits all records, so that the oldest leave the memory.
        client.call(HASH_KV, rpc_pb2.HashKVRequest())
        # Only the two meta pages stay: a page that is cut in the middle reads as zeros.
        os.truncate(file, 2 * mmap.PAGESIZE)
        answer = client.attempt(RANGE, rpc_pb2.RangeRequest(key=b"0"))
    assert isinstance(answer, Failure)
    assert server.process is not None
    assert server.process.wait(30) == -signal.SIGBUS
    assert "Bus error" in server.log_text()
    server.log_path.write_text("")  # a signal handler can write no log line
    server.spawn()
    assert server.process.wait(30) == 1
    assert "the file is cut short" in server.log_text()
