"""Watches and the archiver get the whole history or an error, also if a page changes under them."""

import os
from struct import pack, unpack_from

import pytest

from pykvd.store.mvcc.backend.environment import data_file
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.record import MAIN_SHIFT
from tests.harness.damage import PAGE, bookkeeping
from tests.unit.store.mvcc.disk import Disk, since

LEAF = 2


@pytest.mark.parametrize("then", ["nothing", "restart", "compact", "defragment"])
def test_a_history_read_raises_corruption_if_a_page_has_lost_its_last_record(then: str) -> None:
    disk = Disk(recent_bytes=0)
    try:
        disk.backend.set("meta", b"format", b"3")
        for revision in range(2, 800):
            disk.store.begin()
            for key in (b"a", b"b", b"c"):
                disk.store.put(key, b"new value" * 15 if revision > 200 else b"old", 0)
            disk.store.end()
            if revision % 100 == 99:
                disk.commit()
        if then == "restart":
            disk.close()
            disk.open()
        elif then == "compact":
            disk.store.compact(150)
            list(disk.store.sweep(100))
            disk.commit()
        elif then == "defragment":
            disk.run(disk.backend.defragment())
        assert len(since(disk.backend, 150 << MAIN_SHIFT, 10_000)) == 3 * 650
        assert not disk.backend.altered

        file = data_file(disk.backend.environment.path)
        content = file.read_bytes()
        pages = bookkeeping(content)["page head"][::16]
        # The unused part of any page may have bytes of an earlier one.
        used = {
            at: content[at + unpack_from("<H", content, at + 14)[0] : at + PAGE] for at in pages
        }
        leaves = [at for at in pages if content[at + 10] == LEAF and b"new value" in used[at]]
        assert len(leaves) > 20
        with file.open("r+b") as opened:
            for at in leaves:
                # LMDB counts a page's records by the end of their pointers.
                (end,) = unpack_from("<H", content, at + 12)
                os.pwrite(opened.fileno(), pack("<H", end - 2), at + 12)
                with pytest.raises(CorruptStoreError) as caught:
                    since(disk.backend, 150 << MAIN_SHIFT, 10_000)
                assert caught.value.damage.reason.endswith("is missing")
                os.pwrite(opened.fileno(), pack("<H", end), at + 12)
        assert "is missing" in disk.backend.altered
    finally:
        disk.remove()
