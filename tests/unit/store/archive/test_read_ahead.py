"""Verifying and restoring read several objects at once, in bounded memory."""

from collections import Counter
from threading import Barrier

import pytest

from pykvd.backup.read_ahead import OBJECTS_AHEAD, read_ahead
from pykvd.backup.rebuilding import rebuild
from pykvd.backup.verifying import survey
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive.container import BLOCK_BYTES
from pykvd.store.archive.objects import Archive, BadObjectError
from tests.harness import wait_until
from tests.unit.store.archive.cluster import Member, MemoryStore
from tests.unit.store.archive.listings import log


async def test_verify_and_restore_ask_for_several_logs_at_once(tmp_path):
    written, store = MemoryStore(), MemoryStore()
    async with Member(tmp_path / "member", written) as member:
        for _ in range(5):
            revision = await member.do(rpc.PutRequest(key=b"key"))
            await member.archived()
    store.objects, together = written.objects, Barrier(5, timeout=60)

    def read(path):
        if path in store.paths("log")[-5:]:
            together.wait()
        return written.read(path)

    store.read, archive = read, Archive(store)
    assert survey(archive, archive.catalog())[1] == []
    assert rebuild(archive, archive.catalog().plan(), tmp_path).revision == revision


def test_read_ahead_buffers_only_the_first_blocks_of_a_few_objects():
    taken, block = Counter(), bytes(BLOCK_BYTES)

    class Large:
        def read(self, name):
            for _ in range(9):
                taken[name] += 1
                yield block

    for name, content in read_ahead(Large(), range(2 * OBJECTS_AHEAD)):
        if name == 0:
            wait_until(lambda: len(taken) > OBJECTS_AHEAD, "the first blocks")
        assert len([*content]) == 9
        assert taken.total() <= 9 * (name + 1) + OBJECTS_AHEAD


def test_a_missing_archive_object_does_not_fail_the_prefetched_reads_of_its_neighbours():
    archive, names = Archive(MemoryStore()), [log(each, each + 1, 1, 2) for each in range(3)]
    for name in names[::2]:
        archive.write(name, [b"%d" % name.first])
    first, missing, last = (content for _, content in read_ahead(archive, names))
    assert ([*first], [*last]) == ([b"0"], [b"2"])
    with pytest.raises(BadObjectError, match=f"{names[1]} is missing"):
        list(missing)
