"""A disk without room: the store's own library calls that an input/output error; we do not."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Self

import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, Failure, free_port, stray
from tests.harness.methods import COMPACT, DEFRAGMENT, HASH, PUT, RANGE
from tests.harness.wait import wait_until
from tests.integration.store.reader import Reader
from tests.integration.store.small_disk import ON_A_SMALL_DISK, in_namespace

#: Runs a command whose files may hold so many blocks of 512 bytes.
WITH_SMALL_FILES = 'ulimit -f "$1" && shift && exec "$@"'

#: A page of the store each, but half a page of the log: the store has no room first.
VALUE_BYTES = 8400


class Started:
    """A server that was started by `command`, with its data in `home`."""

    def __init__(self, command: list[str], home: Path) -> None:
        self.port = port = free_port()
        url = f"http://127.0.0.1:{port}"
        flags = [f"--data-dir={home / 'data'}", f"--listen-client-urls={url}"]
        flags += [
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
        ]
        self._log = home.parent / "log"
        with self._log.open("w") as log:
            command = [*command, sys.executable, "-m", "pykvd", *flags]
            self.process = subprocess.Popen(command, stderr=log)
        self.client = Client(f"127.0.0.1:{port}")
        self._written = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()
        self.process.kill()
        self.process.wait()
        stray.check_output(self.log)

    @property
    def log(self) -> str:
        return self._log.read_text()

    def put(self, count: int) -> None:
        """Put values until this many are written, or the server has ended."""
        goal = self._written + count

        def written() -> bool:
            while self._written < goal:
                request = rpc.PutRequest(key=b"%d" % self._written, value=bytes(VALUE_BYTES))
                if isinstance(self.client.attempt(PUT, request), Failure):
                    return self.process.poll() is not None
                self._written += 1
            return True

        wait_until(written, "the values to be written")

    def fill(self) -> None:
        """Write until the server has ended."""
        self.put(1 << 20)
        assert self.process.wait(30) == 1


@pytest.fixture
def small(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Started]:
    """A server on a disk of 4 MiB by default. Its log is elsewhere: it would find out first."""
    home = tmp_path / "disk"
    home.mkdir()
    on_disk = in_namespace(ON_A_SMALL_DISK, getattr(request, "param", "4m"), str(home))
    if not shutil.which("unshare") or subprocess.run([*on_disk, "true"], check=False).returncode:
        pytest.skip("no disk can be mounted here")
    variables = f"ETCD_WAL_DIR={tmp_path / 'wal'}", f"ETCD_CONNECTION_MEMORY_BYTES={32 << 20}"
    with Started([*on_disk, "env", *variables], home) as server:
        yield server


def test_a_full_disk_is_logged_as_no_space_left_on_device(small: Started) -> None:
    small.fill()
    assert "no space left on device (mdb_" in small.log


@pytest.mark.long
def test_a_file_size_limit_is_logged_as_file_too_large(tmp_path: Path) -> None:
    home = tmp_path / "home"
    home.mkdir()
    with Started(["sh", "-c", WITH_SMALL_FILES, "sh", "8192"], home) as server:
        server.fill()
        assert "file too large (mdb_" in server.log


def test_a_defragmentation_without_disk_space_is_refused_and_writes_continue(
    small: Started,
) -> None:
    small.put(150)
    for _ in range(2):
        refused = small.client.attempt(DEFRAGMENT)
        assert isinstance(refused, Failure)
        assert refused.code == "UNKNOWN"
        assert refused.text.startswith("failed to defragment: ")
        assert refused.text.lower().endswith("no space left on device")
        small.put(3)
        # What was put is in the file now.
        assert not isinstance(small.client.attempt(HASH), Failure)
    small.put(25)
    assert not isinstance(small.client.attempt(HASH), Failure)
    assert "Traceback" not in small.log


def test_a_snapshot_can_be_downloaded_from_a_member_with_a_nearly_full_disk(small: Started) -> None:
    small.put(150)
    *parts, trailer = small.client.snapshot()
    image = b"".join(part.blob for part in parts)
    assert len(image) > 150 * VALUE_BYTES
    assert trailer.blob == sha256(image).digest()


@pytest.mark.long
@pytest.mark.parametrize("small", ["400m"], indirect=True)
async def test_unread_responses_buffered_on_disk_are_dropped_when_the_store_needs_the_space(
    small: Started,
) -> None:
    def put_megabytes(count: int, prefix: bytes) -> int:
        for number in range(count):
            request = rpc.PutRequest(key=b"%b%d" % (prefix, number), value=bytes(1 << 20))
            revision = small.client.call(PUT, request).header.revision
        small.client.call(HASH)
        return revision

    small.put(1)
    put_megabytes(40, b"a")
    call = small.port, RANGE.path, rpc.RangeRequest(key=b"a", range_end=b"b")
    async with Reader(*call) as early, Reader(*call) as late:
        await early.take(1)
        await late.take(1)
        request = rpc.CompactionRequest(revision=put_megabytes(1, b"b"), physical=True)
        small.client.call(COMPACT, request)
        assert await early.take() == (0, "")
        put_megabytes(345, b"c")  # more than fits beside the other list
        assert await late.take() != (0, "")
    wait_until(lambda: "the disk needs the space" in small.log, "the reason in the log")
