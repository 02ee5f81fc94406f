"""The checksum and the file of a snapshot that is downloaded."""

import hashlib
from contextlib import closing
from itertools import cycle

import pytest

from pykvd.client.services import saving
from pykvd.client.services.snapshots import Checksum
from pykvd.common import pacing

DATA = bytes(range(256)) * 2


def fault_of(content, sizes):
    checksum = Checksum()
    sizes = cycle(sizes)
    while checksum.size < len(content):
        checksum.add(content[checksum.size :][: next(sizes)])
    return checksum.fault()


@pytest.mark.parametrize("sizes", [[1], [31], [32], [33], [512], [544], [5, 0, 100]], ids=str)
def test_snapshot_checksum_verification_works_for_any_chunk_sizes(sizes):
    content = DATA + hashlib.sha256(DATA).digest()
    assert fault_of(content, sizes) == ""
    for at in (0, 31, 32, 511, 512, 543):
        changed = content[:at] + b"%c" % (content[at] ^ 1) + content[at + 1 :]
        assert fault_of(changed, sizes).startswith("expected sha256")


def test_writeback_of_a_downloaded_snapshot_starts_before_the_final_sync(tmp_path, monkeypatch):
    offsets = []
    monkeypatch.setattr(pacing, "WRITEBACK_BYTES", 4 * len(DATA))
    monkeypatch.setattr(pacing, "start_writeback", lambda _, offset: offsets.append(offset))
    with closing(saving.SnapshotFile(str(tmp_path / "s.db"))) as output:
        output.open()
        for _ in range(5):
            output.write(DATA, DATA)
        assert offsets == [0, 4 * len(DATA)]
        output.publish()
    assert (tmp_path / "s.db").read_bytes() == 10 * DATA
