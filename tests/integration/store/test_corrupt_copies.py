"""A value that changes under a running member gets to no client, no snapshot and no backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

import pykvd
from pykvd.client import EtcdError
from pykvd.offline.store_check import check_store
from tests.harness import PYKVD, wait_until
from tests.harness.damage import change_in_place, store_file
from tests.harness.server import running
from tests.integration.http.serving import get as fetch

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.harness import Server

RIGHT = b"the right value"
CORRUPT = "pykvd: the data of this member are corrupt"


def change_on_disk(server: Server) -> Path:
    change_in_place(file := store_file(server.data), RIGHT, b"the wrong")
    return file


@pytest.fixture
def restarted() -> Iterator[Server]:
    """A lone member that has its keys only on disk; a scrub needs seconds to get to `key`."""
    with running(PYKVD, ["--enable-v2"]) as server:
        with pykvd.Client(server.endpoint) as client:
            for _ in range(10):
                client.put("before", bytes(300_000))
            client.put("key", RIGHT)
        server.stop()
        server.start()
        yield server
        assert "Traceback" not in server.log_text()


READS = {
    "get": lambda client: client.get("key"),
    "range": lambda client: client.range("a", "z", revision=12),
    "watch": lambda client: next(iter(client.watch("key", start_revision=2, patience=1.5))),
}


@pytest.mark.parametrize(
    "read", ["get", *(pytest.param(each, marks=pytest.mark.long) for each in ("range", "watch"))]
)
def test_a_read_of_a_corrupt_value_makes_the_member_stop_serving_keys(restarted, read: str) -> None:
    change_on_disk(restarted)
    with pykvd.Client(restarted.endpoint, timeout=1.5) as client:
        for attempt in (READS[read], lambda client: client.get("before")):
            with pytest.raises(EtcdError, match=CORRUPT):
                attempt(client)
        with pytest.raises(EtcdError, match="corrupt cluster"):
            client.put("other", "value")
        assert CORRUPT in client.maintenance.status().errors
    for path in ("/health", "/readyz", "/v2/keys/"):
        assert CORRUPT.encode() in fetch(restarted.endpoint, path).body
    assert b"\npykvd_store_corrupt 1\n" in fetch(restarted.endpoint, "/metrics").body
    wait_until(lambda: "pykvctl snapshot salvage" in restarted.log_text(), "the advice")


def test_a_member_exits_when_a_put_with_prev_kv_reads_a_value_corrupted_on_disk(
    restarted: Server,
) -> None:
    """It may not refuse the write: other members would carry it out."""
    change_on_disk(restarted)
    with pykvd.Client(restarted.endpoint, timeout=5) as client, pytest.raises(EtcdError) as error:
        client.put("key", "new", prev_kv=True)
    assert error.value.maybe_applied
    assert restarted.process.wait(60) == 1
    assert "record 12.0 differs from its checksum; way out: back to" in restarted.log()[-1]["error"]


def test_a_single_member_finds_a_corrupt_value_by_its_background_check() -> None:
    def metric(name: str) -> float:
        return float(
            fetch(server.endpoint, "/metrics").body.split(f"\n{name} ".encode())[1].split()[0]
        )

    with running(PYKVD) as server, pykvd.Client(server.endpoint) as client:
        client.put("key", RIGHT)
        client.maintenance.hash_kv()  # which commits it to the file
        before = metric(passed := "pykvd_scrub_last_pass_timestamp_seconds")
        wait_until(lambda: metric(passed) > before, "a pass", pause=0.1)
        change_on_disk(server)
        wait_until(lambda: metric("pykvd_store_corrupt"), "the next one", pause=0.1)


def test_no_snapshot_backup_or_defragmentation_copies_a_corrupt_value(tmp_path: Path) -> None:
    flags = [f"--backup-to={tmp_path}", "--backup-every=1s"]
    with running(PYKVD, flags) as server, pykvd.Client(server.endpoint) as client:
        client.put("key", RIGHT)
        for _ in range(2):
            client.put("other", "")
        client.compact(4)
        client.maintenance.hash_kv()
        path = change_on_disk(server)
        for copy in (lambda: list(client.maintenance.snapshot()), client.maintenance.defragment):
            with pytest.raises(EtcdError, match=r"is corrupt: record 2\.0 differs"):
                copy()

        def backup_refused() -> bool:
            client.lease(100)
            lines = [line for line in server.log() if "is corrupt" in str(line.get("error"))]
            return any("archiv" in line["msg"] for line in lines)

        wait_until(backup_refused, "the archiver to refuse it", pause=0.2)
        server.kill()
        (finding,) = check_store(path)[1]
        assert "record 2.0 differs from its checksum" in str(finding)


def test_a_corrupt_role_permission_makes_the_snapshot_fail() -> None:
    with running(PYKVD) as server, pykvd.Client(server.endpoint) as client:
        client.auth.add_role("reader")
        client.auth.grant_permission("reader", "read", RIGHT)
        client.maintenance.hash_kv()
        path = change_on_disk(server)
        with pytest.raises(EtcdError, match="is corrupt"):
            list(client.maintenance.snapshot())
        server.kill()
        (finding,) = check_store(path)[1]
        assert "table role differs from its checksum" in str(finding)
