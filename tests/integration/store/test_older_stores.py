"""The stores of all releases pass the check of a start, and then get their checksums."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

import pytest

import pykvd
from pykvd.client import EtcdError
from tests.harness import PYKVD, Server
from tests.harness.damage import change_in_place, store_file
from tests.harness.releases import RELEASES, newest_in_ci, released

if TYPE_CHECKING:
    from pathlib import Path

RIGHT, WRONG = b"the right value", b"the wrong"


def fill(client: pykvd.Client, *, compacted: bool) -> None:
    lease = client.lease(100_000).id
    client.put("key", RIGHT)
    for number in range(150):
        value = bytes((10, 900, 20_000)[number % 3])
        client.put(f"k{number % 40}", value, lease=lease if number % 7 == 0 else None)
    if compacted:
        client.compact(100, physical=True)
    client.auth.add_user("alice")


@pytest.mark.parametrize("compacted", [pytest.param(False, marks=pytest.mark.long), True])
@pytest.mark.parametrize("version", newest_in_ci(RELEASES))
def test_a_store_of_an_older_release_starts_and_gains_checksums(
    version: str, compacted: bool, tmp_path: Path
) -> None:
    server = Server(released(version, tmp_path), tmp_path)
    try:
        server.start()
        with pykvd.Client(server.endpoint) as client:
            fill(client, compacted=compacted)
            written = client.range("k", prefix=True), client.maintenance.hash_kv().hash
        server.stop()
        server.kind = PYKVD
        # The first two releases have a checksum only until a compaction.
        if not (compacted and version < "0.3"):
            sound = shutil.copy(file := store_file(server.data), tmp_path)
            change_in_place(file, RIGHT, WRONG)
            server.spawn()
            assert server.process.wait(60) == 1
            assert "store damaged" in server.log()[-1]["error"]
            shutil.copy(sound, file)
        for _ in range(2):
            server.start()
            with pykvd.Client(server.endpoint) as client:
                assert (
                    client.range("k", prefix=True),
                    client.maintenance.hash_kv().hash,
                ) == written
                assert client.auth.users() == ["alice"]
                client.maintenance.defragment()
            server.stop()
        server.start()
        change_in_place(store_file(server.data), RIGHT, WRONG)
        with pykvd.Client(server.endpoint, timeout=1) as client, pytest.raises(EtcdError) as error:
            client.get("key")
        assert "corrupt" in str(error.value)
    finally:
        server.kill()
