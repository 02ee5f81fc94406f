"""`save_snapshot` from a server in another process, which also runs on Windows."""

from hashlib import sha256

import pykvd
from pykvd.common.pacing import WRITEBACK_BYTES
from tests.harness import PYKVD, running


def test_save_snapshot_replaces_an_existing_file_and_ends_it_with_a_sha256(tmp_path):
    file = tmp_path / "backup.db"
    file.write_text("the last one")
    with running(PYKVD) as server, pykvd.Client(server.endpoint) as client:
        for number in range(5):
            client.put(f"lines/{number}", b"\n" * (1 << 20))
        size = client.maintenance.save_snapshot(file)
    content = file.read_bytes()
    assert len(content) == size > WRITEBACK_BYTES
    assert sha256(content[:-32]).digest() == content[-32:]
