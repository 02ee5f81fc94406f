"""A value that the disk has changed gets into no snapshot and no backup."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import grpc
import pytest

import pykvd.client
from pykvd.pb import rpc_pb2
from pykvd.server.offline.store_check import check_store
from tests.harness import PYKVD, Client, wait_until
from tests.harness.methods import COMPACT, HASH_KV, PUT
from tests.harness.server import running

if TYPE_CHECKING:
    from pathlib import Path


def change_on_disk(server) -> Path:
    (path,) = server.data.glob("member/db/*/data.mdb")
    with path.open("r+b") as file:
        for found in re.finditer(b"the right value", file.read()):
            file.seek(found.start())
            file.write(b"the wrong")
    return path


def test_neither_snapshot_save_nor_the_archiver_copies_it(tmp_path: Path) -> None:
    flags = [f"--backup-to={tmp_path}", "--backup-every=1s"]
    with running(PYKVD, flags) as server, Client(server.endpoint) as client:
        client.call(PUT, rpc_pb2.PutRequest(key=b"key", value=b"the right value"))
        for _ in range(2):
            revision = client.call(PUT, rpc_pb2.PutRequest(key=b"other")).header.revision
        client.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision))
        client.call(HASH_KV)  # which commits it to the file
        path = change_on_disk(server)
        with pytest.raises(grpc.RpcError, match="is corrupt"):
            list(client.snapshot())

        def backup_refused() -> bool:
            client.call(PUT, rpc_pb2.PutRequest(key=b"other"))
            lines = [line for line in server.log() if "is corrupt" in str(line.get("error"))]
            return any("archiv" in line["msg"] for line in lines)

        wait_until(backup_refused, "the archiver to refuse it", pause=0.2)
        server.kill()
        (finding,) = check_store(path)[1]
        assert "stored records differ from their checksum" in str(finding)


def test_a_changed_permission_gets_into_no_snapshot() -> None:
    with running(PYKVD) as server, pykvd.Client(server.endpoint) as client:
        client.auth.add_role("reader")
        client.auth.grant_permission("reader", "read", "the right value")
        client.maintenance.hash_kv()  # which commits it to the file
        path = change_on_disk(server)
        with pytest.raises(pykvd.client.EtcdError, match="is corrupt"):
            list(client.maintenance.snapshot())
        server.kill()
        (finding,) = check_store(path)[1]
        assert "leases, users or roles differ from their checksum" in str(finding)
