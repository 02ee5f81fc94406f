"""Ranges that are read in steps: RangeStream, and unary ones too long for one turn of the loop."""

import asyncio
import random
from pathlib import Path
from typing import Any

import grpc
import pytest

from pykvd.api.v3 import read_scheduler
from pykvd.common.etcd.errors import Failure
from pykvd.pb import kv_pb2
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import methods
from tests.integration.store.serving import Client, serving
from tests.integration.store.streams import streamed

KEYS = 6000
ALL: dict[str, Any] = {"key": b"k", "range_end": b"l"}


async def fill(client: Client) -> None:
    for start in range(0, KEYS, 100):
        puts = [
            rpc.PutRequest(key=b"k%05d" % each, value=b"v") for each in range(start, start + 100)
        ]
        ops = [rpc.RequestOp(request_put=put) for put in puts]
        await client.call(methods.TXN, rpc.TxnRequest(success=ops))


async def test_merged_range_stream_chunks_equal_the_unary_range_response(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_scheduler, "JOINED_BYTES", 100_000)
    async with serving(tmp_path) as client:
        await fill(client)
        for options in (
            {},
            {"limit": 7},
            {"limit": 5500},
            {"keys_only": True},
            {"count_only": True},
        ):
            request = rpc.RangeRequest(**ALL, **options)
            assert await merged(client, request) == await client.call(methods.RANGE, request)
        assert len(await streamed(client, rpc.RangeRequest(**ALL))) > 5


#: What RangeStream takes; the limits cut before, at and behind pages.
STREAMED: tuple[dict[str, Any], ...] = (
    {},
    *({"limit": limit} for limit in (1, 3, 4, 5, 9, 10, 11, 100, -1)),
    {"keys_only": True},
    {"count_only": True},
    {"count_only": True, "limit": 2},
    {"serializable": True, "limit": 6},
    {"sort_order": rpc.RangeRequest.ASCEND, "keys_only": True, "limit": 7},
    {"sort_target": rpc.RangeRequest.MOD},
    {"sort_target": rpc.RangeRequest.VALUE, "limit": 8},
    {"range_end": b""},
)


async def test_range_stream_equals_unary_range_at_past_revisions_and_during_compaction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where a page has no key of the revision, and while a compaction is swept up."""
    monkeypatch.setattr("pykvd.store.mvcc.store.STEP", 4)
    options = {"compaction_batch_limit": 1, "compaction_sleep_interval": 0.05}
    async with serving(tmp_path, **options) as client:
        dice = random.Random(11)
        for _ in range(3):
            for number in range(20):
                await client.put(b"k%02d" % number, b"%d" % dice.randrange(9))
            await client.delete(b"k", b"k%02d" % dice.randrange(12, 18))
        newest = await client.put(b"k07")
        await client.compact(first := newest - 30, physical=False)
        for revision in (0, *range(first, newest + 1, 3)):
            for each in STREAMED:
                request = rpc.RangeRequest(**{**ALL, **each}, revision=revision)
                assert await merged(client, request) == await client.call(methods.RANGE, request)


async def merged(client: Client, request: rpc.RangeRequest) -> rpc.RangeResponse:
    """The messages of a stream as one; only the last tells more than records."""
    whole = rpc.RangeResponse()
    chunks = await streamed(client, request)
    for chunk in chunks:
        whole.MergeFrom(chunk)
    assert all(chunk == rpc.RangeResponse(kvs=chunk.kvs) for chunk in chunks[:-1])
    return whole


async def test_a_long_range_is_consistent_at_a_single_revision_during_concurrent_writes(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        await fill(client)
        before = (await client.get(b"k", b"l")).header.revision

        task = asyncio.create_task(writes_for_a_while(client))
        while not task.done():
            whole = await client.get(b"k", b"l")
            at = whole.header.revision
            again = await client.get(b"k", b"l", revision=at)
            assert list(whole.kvs) == list(again.kvs)
            assert whole.count == len(whole.kvs)
            assert all(kv.mod_revision <= at for kv in whole.kvs)
        await task
        old = await client.get(b"k", b"l", revision=before)
        assert (old.count, len(old.kvs), old.more) == (KEYS, KEYS, False)


BY_VALUE: dict[str, Any] = {"sort_target": rpc.RangeRequest.VALUE}
KINDS: dict[str, dict[str, Any]] = {
    "descending": {"sort_order": rpc.RangeRequest.DESCEND},
    "sorted": {"sort_order": rpc.RangeRequest.DESCEND, **BY_VALUE},
    "best": {"sort_order": rpc.RangeRequest.ASCEND, **BY_VALUE, "limit": 700},
    "filtered": {"min_mod_revision": 20, "keys_only": True},
    "counted": {"count_only": True},
}


#: Half of them are left to `make long`.
KINDS_NOW = [
    pytest.param(options, id=name, marks=[] if name in {"sorted", "filtered"} else pytest.mark.long)
    for name, options in KINDS.items()
]


@pytest.mark.parametrize("options", KINDS_NOW)
async def test_long_ranges_with_any_options_match_a_plain_range_during_writes_and_compaction(
    tmp_path: Path, options: dict[str, Any]
) -> None:
    """The model is a plain Range of the same revision."""
    async with serving(tmp_path) as client:
        await fill(client)
        done = False

        async def writes() -> None:
            number = 0
            while not done:
                number += 7
                revision = await client.put(b"k%05d" % (number % KEYS), b"%d" % (number % 90))
                await client.delete(b"k%05d" % (number % (KEYS - 1)))
                if number % 40 == 0:
                    await client.compact(revision - 20, physical=False)

        task = asyncio.create_task(writes())
        compared = 0
        while compared < 4:
            # Without a revision no compaction can refuse it.
            found = await client.call(methods.RANGE, rpc.RangeRequest(**ALL, **options))
            try:
                at = found.header.revision
                again = rpc.RangeRequest(**ALL, **options, revision=at)
                late = await client.call(methods.RANGE, again)
                whole = await client.get(b"k", b"l", revision=at)
            except grpc.aio.AioRpcError as error:
                if error.details() != Failure.COMPACTED.text:
                    raise
                continue
            check(found, list(whole.kvs), **options)
            check(late, list(whole.kvs), **options)
            compared += 1
        done = True
        await task


def check(
    found: rpc.RangeResponse,
    kvs: list[kv_pb2.KeyValue],
    *,
    sort_order: int = 0,
    sort_target: int = 0,
    limit: int = 0,
    min_mod_revision: int = 0,
    keys_only: bool = False,
    count_only: bool = False,
) -> None:
    """Compare with what the plain answer comes to; equals may stand in any order."""
    assert found.count == len(kvs)
    if count_only:
        kvs = []
    kept = [kv for kv in kvs if kv.mod_revision >= min_mod_revision]
    ranks = [kv.value if sort_target else kv.key for kv in kept]
    ranks.sort(reverse=sort_order == rpc.RangeRequest.DESCEND)
    assert found.more == (0 < limit < len(kept))
    by_key = {kv.key: kv for kv in kept}
    for kv, rank in zip(found.kvs, ranks[: limit or None], strict=True):
        original = by_key.pop(kv.key)
        assert rank == (original.value if sort_target else original.key)
        if keys_only:
            original.ClearField("value")
        assert kv == original


async def test_long_ranges_in_a_txn_all_see_the_same_revision_during_concurrent_writes(
    tmp_path: Path,
) -> None:
    async with serving(tmp_path) as client:
        await fill(client)
        whole = rpc.RequestOp(request_range=rpc.RangeRequest(**ALL))
        few = rpc.RequestOp(request_range=rpc.RangeRequest(**ALL, limit=3))
        task = asyncio.create_task(writes_for_a_while(client))
        while not task.done():
            answer = await client.call(methods.TXN, rpc.TxnRequest(success=[whole, few, whole]))
            assert answer.succeeded
            first, short, last = [each.response_range for each in answer.responses]
            assert first == last
            assert list(short.kvs) == list(first.kvs)[:3]
            assert (short.count, short.more) == (first.count, True)
            assert first.header.revision == answer.header.revision
            again = await client.get(b"k", b"l", revision=answer.header.revision)
            assert list(again.kvs) == list(first.kvs)
        await task


async def test_reads_of_the_latest_revision_never_fail_from_concurrent_compactions(
    tmp_path: Path,
) -> None:
    """Reads that wait for their turns while every revision is compacted as soon as it is there."""
    async with serving(tmp_path) as client:
        await fill(client)
        whole = rpc.RangeRequest(**ALL)
        compare = rpc.Compare(
            **ALL, target=rpc.Compare.VALUE, result=rpc.Compare.NOT_EQUAL, value=b"x"
        )
        op = rpc.RequestOp(request_range=whole)
        txn = rpc.TxnRequest(compare=[compare], success=[op, op])

        async def read() -> None:
            answers = asyncio.gather(
                *(client.call(methods.RANGE, whole) for _ in range(6)),
                *(merged(client, whole) for _ in range(6)),
            )
            transactions = asyncio.gather(*(client.call(methods.TXN, txn) for _ in range(6)))
            for answer in await answers:
                check_newest(answer, answer.header.revision)
            for each in await transactions:
                assert each.succeeded
                for response in each.responses:
                    check_newest(response.response_range, each.header.revision)

        reading = asyncio.create_task(read())
        while not reading.done():
            await client.compact(await client.put(b"k00007", b"new"), physical=False)
        await reading


def check_newest(answer: rpc.RangeResponse, revision: int) -> None:
    """The answer is all of the state at its header's revision, which the last Put has made."""
    assert (answer.header.revision, answer.count, len(answer.kvs)) == (revision, KEYS, KEYS)
    newest = max(kv.mod_revision for kv in answer.kvs)
    assert newest == revision


async def writes_for_a_while(client: Client) -> None:
    for each in range(0, KEYS, 100):
        await client.put(b"k%05d" % each, b"new")
        await client.delete(b"k%05d" % (each + 1))


@pytest.mark.parametrize("options", [{}, *KINDS_NOW[:-1]])
async def test_other_requests_are_served_while_a_long_range_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    """Server and clients share this loop: what is asked later is answered before."""
    # So that a fast machine needs several slices, too.
    monkeypatch.setattr(read_scheduler, "READ_SLICE_S", 0.001)
    async with serving(tmp_path) as client:
        await fill(client)
        whole = rpc.RequestOp(request_range=rpc.RangeRequest(**ALL, **options))
        request = rpc.TxnRequest(success=[whole] * 40)
        long = asyncio.create_task(client.call(methods.TXN, request))
        between = -1
        while not long.done():
            await client.get(b"k00001")
            between += 1
        assert await long
        # In one turn: what comes before it, and the one that waits for it.
        assert between > 5


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (
            {"sort_order": rpc.RangeRequest.DESCEND},
            "RangeStream does not support custom sort orders",
        ),
        ({"min_mod_revision": 1}, "RangeStream does not support revision filters"),
    ],
)
async def test_range_streams_with_unsupported_options_return_unimplemented(
    tmp_path: Path, options: dict[str, Any], text: str
) -> None:
    async with serving(tmp_path) as client:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await streamed(client, rpc.RangeRequest(**ALL, **options))
        assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
        assert caught.value.details() == text
