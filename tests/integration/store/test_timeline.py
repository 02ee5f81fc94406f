"""When revisions were written, as the server tells it."""

import time
from pathlib import Path
from typing import Any

import grpc

from pykvd.pb import pykvd_pb2 as pb
from tests.harness import eventually
from tests.harness.methods import Method
from tests.integration.store.serving import Client, refused, serving

REVISION_AT = Method("/pykvdpb.Timeline/RevisionAt", pb.RevisionAtRequest, pb.RevisionAtResponse)
TIMES = Method("/pykvdpb.Timeline/Times", pb.TimesRequest, pb.TimesResponse)
HISTORY = Method("/pykvdpb.Timeline/History", pb.HistoryRequest, pb.HistoryResponse)
DELETED = Method("/pykvdpb.Timeline/Deleted", pb.DeletedRequest, pb.DeletedResponse)
SECOND = 1_000_000_000


async def revision_at(client: Client, time_ns: int) -> pb.RevisionAtResponse:
    return await client.call(REVISION_AT, pb.RevisionAtRequest(time_ns=time_ns))


async def times(client: Client, *revisions: int) -> list[int]:
    return list((await client.call(TIMES, pb.TimesRequest(revisions=revisions))).times_ns)


async def test_revision_timestamps_survive_restarts_until_they_are_compacted(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        begin = time.time_ns()
        for number in range(5):
            await client.put(b"k", b"%d" % number)
        end = time.time_ns()
        assert (await revision_at(client, begin - SECOND)).revision == 1
        assert (await revision_at(client, end + SECOND)).revision == 6
    for _ in range(2):
        async with serving(tmp_path) as client:
            assert (await revision_at(client, begin - SECOND)).revision == 1
            late = await revision_at(client, end + SECOND)
            assert (late.revision, late.compact_revision, late.header.revision) == (6, -1, 6)
            assert begin <= late.time_ns <= end
            assert all(begin <= each <= end for each in await times(client, 2, 4, 6))
            assert await times(client, 1, 7, -1) == [0, 0, 0]
    async with serving(tmp_path) as client:
        await client.compact(6)
        assert (await revision_at(client, end + SECOND)).compact_revision == 6


async def test_a_time_before_the_oldest_retained_revision_is_refused_as_compacted(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        begin = time.time_ns()
        await client.put(b"k", b"1")

        async def a_second_has_passed() -> bool:
            return time.time_ns() > begin + SECOND + SECOND // 10

        # A sample of its own: the resolution is a second.
        await eventually(a_second_has_passed, "the next sample")
        await client.put(b"k", b"2")
        await client.compact(3)
        async with refused(
            grpc.StatusCode.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
        ):
            await revision_at(client, begin - SECOND)
        assert (await revision_at(client, time.time_ns() + SECOND)).revision == 3


async def history(client: Client, **request: Any) -> pb.HistoryResponse:
    return await client.call(HISTORY, pb.HistoryRequest(**request))


async def test_key_history_lists_changes_newest_first_back_to_the_compaction(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        for value in (b"1", b"2"):  # Revisions 2 and 3.
            await client.put(b"k", value)
        await client.delete(b"k")
        await client.put(b"k", b"3")
        await client.put(b"other", b"x")
        found = await history(client, key=b"k")
        assert [(each.revision, each.deleted) for each in found.changes] == [
            (5, False),
            (4, True),
            (3, False),
            (2, False),
        ]
        assert all(each.time_ns for each in found.changes)
        page = await history(client, key=b"k", before_revision=5, limit=2)
        assert ([each.revision for each in page.changes], page.more) == ([4, 3], True)
        await client.compact(3)
        left = await history(client, key=b"k")
        assert ([each.revision for each in left.changes], left.more) == ([5, 4, 3], False)
        assert left.compact_revision == 3
        await client.compact(4)
        assert [each.revision for each in (await history(client, key=b"k")).changes] == [5]


async def test_deleted_keys_are_listed_until_their_deletion_is_compacted(tmp_path: Path) -> None:
    async def deleted(**request: Any) -> pb.DeletedResponse:
        return await client.call(DELETED, pb.DeletedRequest(**request))

    async with serving(tmp_path) as client:
        for key in (b"a", b"b", b"c"):  # Revisions 2 to 4.
            await client.put(key, b"x")
        for key in (b"b", b"a", b"c"):  # 5 to 7.
            await client.delete(key)
        await client.put(b"c", b"again")
        found = await deleted(key=b"a", range_end=b"z")
        assert [(each.key, each.revision) for each in found.keys] == [(b"a", 6), (b"b", 5)]
        first = await deleted(key=b"a", range_end=b"z", limit=1)
        assert ([each.key for each in first.keys], first.next) == ([b"a"], b"b")
        assert [each.key for each in (await deleted(key=b"b")).keys] == [b"b"]
        await client.compact(5)
        assert [each.key for each in (await deleted(key=b"a", range_end=b"z")).keys] == [b"a"]
