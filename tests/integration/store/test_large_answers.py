"""Large answers are written as their readers take them, or wait for their memory."""

import asyncio
import gc
import json
import tracemalloc
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack
from itertools import product
from shutil import which
from urllib.request import urlopen

import grpc
import pytest
from h2.errors import ErrorCodes

from pykvd.api.v3 import answer_memory, long_reads, read_scheduler
from pykvd.api.v3.paced_answers import CUT_TEXT
from pykvd.api.v3.read_scheduler import ResponseBuilder
from pykvd.client import AsyncClient
from pykvd.client.errors import ResourceExhausted
from pykvd.common.etcd.errors import Code, Failure
from pykvd.common.etcd.methods import RANGE_STREAM
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.workers.relayed_call import RelayedCall
from pykvd.store.mvcc.backend import spool
from pykvd.store.mvcc.reads import encode_totals
from tests.harness import eventually, methods
from tests.harness.damage import change_in_place, store_file
from tests.integration.store.filled import (
    ALL,
    KEYS,
    SIZE,
    delete_and_compact,
    value_of,
)
from tests.integration.store.reader import Reader
from tests.integration.store.serving import Client
from tests.integration.store.valve import valve_to

OK = Code.OK, ""
NEEDS_ETCDCTL = pytest.mark.skipif(not which("etcdctl"), reason="etcdctl is not installed")


@pytest.fixture
def _impatient(monkeypatch):
    monkeypatch.setattr(answer_memory, "STALL_S", 0.05)


@pytest.fixture
def _patient(monkeypatch):
    monkeypatch.setattr(answer_memory, "STALL_S", 600)


@pytest.fixture
def _full_disk(monkeypatch):
    monkeypatch.setattr(spool, "RESERVE_BYTES", 1 << 60)


def listing(server, headers=(), **options):
    request = rpc.RangeRequest(**ALL, **options)
    return Reader(server.addresses[-1][1], methods.RANGE.path, request, headers)


def built_whole(server, **options):
    applier, request = server._node.applier, rpc.RangeRequest(**ALL, **options)
    found = applier.store.range(request, request.revision)
    return b"".join([applier.present_header(), *found.kvs, encode_totals(found.more, found.count)])


KINDS = (
    {},
    {"limit": 1100},
    {"revision": 14},
    {"keys_only": True, "revision": 14},
    {"sort_order": "DESCEND"},
    {"min_mod_revision": 4, "limit": 1001},
    {"sort_order": "DESCEND", "sort_target": "MOD", "limit": 900},
    {"sort_order": "ASCEND", "sort_target": "VALUE"},
    {"sort_order": "DESCEND", "sort_target": "VERSION"},
)


@pytest.mark.parametrize("workers", [0, pytest.param(1, marks=pytest.mark.long)])
async def test_a_large_range_response_streamed_in_parts_equals_the_response_built_whole(
    member, workers
):
    async with member(workers) as (server, client):
        await client.put(b"k0700", bytes(1_200_000))
        await client.put(b"k1400", b"")
        await client.delete(b"k0010", b"k0020")
        gzip = [("grpc-encoding", "gzip")]
        for headers, options in [(gzip, {}), *(((), each) for each in KINDS)]:
            async with listing(server, headers, **options) as reader:
                assert await reader.take() == OK
                assert reader.message == built_whole(server, **options), options


@pytest.mark.parametrize("workers", [0, 1])
async def test_a_range_far_above_the_memory_limit_is_streamed_with_little_memory(member, workers):
    async with member(workers, limit=2 << 20) as (server, _), listing(server) as reader:
        tracemalloc.start()
        try:
            received = 0
            while not await reader.take(1):
                received += len(reader.data)
                reader.data.clear()
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert reader.status == OK
        assert received + len(reader.data) > SIZE > 3 * peak


async def test_a_put_through_a_worker_is_not_blocked_by_unread_large_ranges(member):
    """They wait in the main process, and not in the channel or the worker."""
    async with member(1, limit=1 << 30) as (server, client), listing(server, **KINDS[-1]) as reader:
        await reader.take(1)
        await client.put(b"small")
        assert server._running.listener.budget.used > SIZE - (1 << 20)


async def test_a_sorted_range_larger_than_a_worker_process_memory_limit_is_served_completely(
    member,
):
    async with member(2, limit=8 << 20) as (server, _), listing(server, **KINDS[-1]) as reader:
        assert await reader.take() == OK
        assert reader.message == built_whole(server, **KINDS[-1])


RANGE_OP = {"request_range": ALL}
PUT_OP = {"request_put": {"key": b"other"}}
DELETE_OP = {"request_delete_range": {**ALL, "prev_kv": True}}
BURSTS = {
    "range": (methods.RANGE.path, rpc.RangeRequest(**ALL)),
    "page": (methods.RANGE.path, rpc.RangeRequest(**ALL, limit=900)),
    "sort": (methods.RANGE.path, rpc.RangeRequest(**ALL, **KINDS[-1])),
    "stream": (RANGE_STREAM.path, rpc.RangeRequest(**ALL)),
    "transaction": (methods.TXN.path, rpc.TxnRequest(success=[RANGE_OP])),
    "write": (methods.TXN.path, rpc.TxnRequest(success=[PUT_OP, RANGE_OP])),
    "nested": (
        methods.TXN.path,
        rpc.TxnRequest(success=[{"request_txn": {"success": [RANGE_OP]}}]),
    ),
}


@pytest.mark.in_ci("sort-0")
@pytest.mark.usefixtures("_patient")
@pytest.mark.parametrize(
    ("kind", "workers"),
    [
        pytest.param(*case, marks=[] if case in {("sort", 0), ("write", 0)} else pytest.mark.long)
        for case in product(BURSTS, (0, 1))
    ],
)
async def test_concurrent_large_reads_beyond_the_memory_limit_all_succeed(member, kind, workers):
    async with member(workers, limit=12 << 20) as (server, _), AsyncExitStack() as stack:
        port = server.addresses[-1][1]
        readers = [await stack.enter_async_context(Reader(port, *BURSTS[kind])) for _ in range(6)]
        assert await asyncio.gather(*(each.take() for each in readers)) == [OK] * 6
        assert min(len(each.data) for each in readers) > SIZE / 2


@pytest.mark.usefixtures("_patient")
async def test_concurrent_large_json_ranges_all_complete(member):
    def listed(port):
        body = json.dumps({"key": "aw==", "range_end": "bA=="}).encode()
        with urlopen(f"http://127.0.0.1:{port}/v3/kv/range", body, timeout=60) as response:
            return len(json.load(response)["kvs"])

    async with member() as (server, _):
        lists = (asyncio.to_thread(listed, server.addresses[-1][1]) for _ in range(4))
        assert await asyncio.gather(*lists) == [KEYS] * 4


async def test_a_delete_whose_response_exceeds_the_memory_limit_is_reported_as_maybe_applied(
    member,
):
    async with member(limit=SIZE // 4) as (server, _), AsyncClient(server.endpoint) as client:
        with pytest.raises(ResourceExhausted, match="unread replies") as cut:
            await client.delete("k", prefix=True, prev_kv=True, timeout=60)
        assert (cut.value.maybe_applied, await client.count("k", prefix=True)) == (True, 0)


@pytest.mark.usefixtures("_patient")
async def test_a_delete_cancelled_while_waiting_for_response_memory_deletes_nothing(member):
    async with member() as (server, client), listing(server, **KINDS[-1]) as first:
        await first.take(1)
        request = rpc.DeleteRangeRequest(**ALL, prev_kv=True)
        async with Reader(server.addresses[-1][1], methods.DELETE.path, request):
            await eventually(lambda: server._running.listener.statistics().streams_open == 2)
            await client.put(b"small writes pass")
        await eventually(lambda: server._running.listener.statistics().streams_open == 1)
        assert await first.take() == OK
        assert len((await client.call(methods.DELETE, request)).prev_kvs) == KEYS


# In the middle of an answer


def temporary_files():
    return [each for each in gc.get_objects() if type(each) is spool._SpoolFile]


@pytest.mark.parametrize(
    "options",
    [{"revision": 15}, {"sort_order": "DESCEND", "sort_target": "MOD", "limit": 1000}],
    ids=["old", "sorted"],
)
async def test_compaction_spools_a_slow_clients_unread_range_response_to_temporary_files(
    member, options
):
    async with member(limit=8 << 20) as (server, client), listing(server, **options) as reader:
        expected = built_whole(server, **options)
        await reader.take(1)
        await delete_and_compact(client, physical=True)
        assert temporary_files()
        assert await reader.take() == OK
        assert reader.message == expected
        await eventually(lambda: not temporary_files())


@pytest.mark.usefixtures("_full_disk")
async def test_a_slow_clients_range_response_survives_compaction_in_memory_if_the_disk_is_full(
    member,
):
    """A quarter of the limit may be kept, of which only half is taken while the disk has room."""
    async with member(limit=3 * SIZE) as (server, client), listing(server) as reader:
        expected = built_whole(server)
        await reader.take(1)
        await delete_and_compact(client, physical=True)
        assert await reader.take() == OK
        assert reader.message == expected


async def test_a_slow_clients_range_response_buffered_on_disk_is_reset_when_the_disk_fills(
    member, monkeypatch, caplog
):
    async with member(limit=8 << 20) as (server, client), listing(server) as reader:
        await reader.take(1)
        await delete_and_compact(client, physical=True)
        monkeypatch.setattr(spool, "RESERVE_BYTES", 1 << 60)
        await eventually(lambda: not spool.borrowed_bytes(server._node.local.directory))
        assert await reader.take() == ErrorCodes.REFUSED_STREAM
        assert "the disk needs the space of the temporary files" in caplog.text


async def test_a_slow_clients_range_is_reset_once_responses_buffered_on_disk_exceed_their_limit(
    member, monkeypatch, caplog
):
    monkeypatch.setattr(spool, "CLIENT_BYTES", SIZE)
    monkeypatch.setattr(spool, "CLIENT_QUOTAS", 0)
    async with member(limit=8 << 20) as (server, client), AsyncExitStack() as stack:
        readers = []
        for _ in range(2):
            readers.append(await stack.enter_async_context(listing(server)))
            await readers[-1].take(1)
        await delete_and_compact(client, physical=True)
        assert [await each.take() for each in readers] == [OK, ErrorCodes.REFUSED_STREAM]
        assert "temporary files may take only 6.0 MB" in caplog.text


async def test_disk_buffers_of_fully_read_responses_are_freed_although_another_client_stalls(
    member,
):
    async with member(limit=8 << 20) as (server, client), AsyncExitStack() as stack:
        readers = []
        for _ in range(3):
            readers.append(await stack.enter_async_context(listing(server)))
            await readers[-1].take(1)
        await delete_and_compact(client, physical=True)
        assert [await each.take() for each in readers[1:]] == [OK, OK]
        await eventually(lambda: sum(each.size for each in temporary_files()) < SIZE, seconds=20)
        assert await readers[0].take() == OK


async def with_grpcio(port):
    client = Client(port)
    with pytest.raises(grpc.aio.AioRpcError) as cut:
        await client.get(b"k", b"l")
    await client.channel.close()
    assert cut.value.code() == grpc.StatusCode.UNAVAILABLE


async def with_ours(port):
    async with AsyncClient(f"127.0.0.1:{port}", timeout=60) as client:
        assert [each.value for each in (await client.range("k", prefix=True)).kvs] == [b"new"]


async def with_etcdctl(port):
    words = [f"--endpoints=127.0.0.1:{port}", "--command-timeout=60s", "get", "k", "l"]
    process = await asyncio.create_subprocess_exec("etcdctl", *words, stdout=PIPE, stderr=PIPE)
    assert (await process.communicate())[0] == b"k1499\nnew\n"


async def as_a_stream(port):
    async with Reader(port, RANGE_STREAM.path, rpc.RangeRequest(**ALL)) as reader:
        assert await reader.take() == (Code.UNAVAILABLE, CUT_TEXT)


async def as_a_watch(port):
    request = rpc.WatchRequest(create_request={**ALL, "start_revision": 1})
    async with Reader(port, "/etcdserverpb.Watch/Watch", request) as reader:
        assert await reader.take() == (Code.UNAVAILABLE, CUT_TEXT)


@pytest.mark.usefixtures("_full_disk")
@pytest.mark.parametrize(
    ("read", "workers"),
    [
        *product([with_grpcio, with_ours], [0, 1]),
        pytest.param(with_etcdctl, 0, marks=[pytest.mark.etcd, NEEDS_ETCDCTL]),
        (as_a_stream, 0),
        (as_a_watch, 0),
    ],
)
async def test_clients_retry_a_slow_read_reset_by_compaction_on_a_member_short_of_memory_and_disk(
    member, read, workers
):
    async with (
        member(workers, limit=6 << 20) as (server, client),
        valve_to(server.addresses[-1][1]) as valve,
    ):
        reading = asyncio.create_task(read(valve.port))
        await valve.holding.wait()
        await delete_and_compact(client, physical=True)
        valve.open()
        await reading


@pytest.mark.usefixtures("_full_disk")
async def test_defrag_on_a_full_disk_aborts_a_snapshot_download_that_keeps_the_old_file_open(
    member,
):
    path = "/etcdserverpb.Maintenance/Snapshot"
    async with (
        member() as (server, client),
        Reader(server.addresses[-1][1], path, rpc.SnapshotRequest()) as reader,
    ):
        await reader.take(1)
        await client.call(methods.DEFRAGMENT)
        code, text = await reader.take()
        assert (code, "the disk needs the space" in text) == (Code.UNAVAILABLE, True)


async def test_a_write_txn_that_fails_mid_response_gets_a_grpc_status_not_a_retryable_stream_reset(
    member,
):
    request = rpc.TxnRequest(success=[PUT_OP, RANGE_OP])
    async with (
        member(1) as (server, _),
        Reader(server.addresses[-1][1], methods.TXN.path, request) as reader,
    ):
        await reader.take(1)
        (call,) = [each for each in gc.get_objects() if type(each) is RelayedCall and each.buffered]
        call._link.answer(call._number, Failure.STOPPED.error())
        assert await reader.take() == (Code.UNAVAILABLE, Failure.STOPPED.text)


@pytest.mark.usefixtures("_patient")
async def test_a_range_waiting_for_response_memory_does_not_block_compaction(member):
    async with member(limit=10 << 20) as (server, client), listing(server, **KINDS[-1]) as first:
        await first.take(1)
        async with listing(server, **KINDS[-1]) as waiting:
            await eventually(lambda: server._running.listener.statistics().streams_open == 2)
            await delete_and_compact(client, physical=True)
            assert (await first.take(), await waiting.take()) == (OK, OK)
            assert [each.value for each in rpc.RangeResponse.FromString(waiting.message).kvs] == [
                b"new"
            ]


@pytest.mark.usefixtures("_patient")
@pytest.mark.parametrize("options", [{}, KINDS[-1]], ids=["plain", "sorted"])
async def test_large_ranges_on_a_slow_connection_do_not_block_other_clients_ranges(member, options):
    async with member() as (server, client), valve_to(server.addresses[-1][1]) as valve:
        slow, request = Client(valve.port), rpc.RangeRequest(**ALL, **options)
        lists = asyncio.gather(*(slow.call(methods.RANGE, request) for _ in range(24)))
        await valve.holding.wait()
        assert len((await client.get(b"k", b"l")).kvs) == KEYS
        valve.open()
        assert {len(each.kvs) for each in await lists} == {KEYS}
        await slow.channel.close()


@pytest.mark.usefixtures("_impatient")
@pytest.mark.parametrize("options", [{}, KINDS[-1]], ids=["plain", "sorted"])
async def test_stalled_readers_do_not_block_other_large_reads(member, options):
    async with member(limit=10 << 20) as (server, client), AsyncExitStack() as stack:
        for each in (options, {}, {}):
            stalled = await stack.enter_async_context(listing(server, **each))
            await stalled.take(1)
        assert len((await client.get(b"k", b"l")).kvs) == KEYS
        assert await stalled.take() == OK


async def test_a_large_range_that_reaches_a_corrupt_value_resets_its_stream_without_sending_it(
    member, caplog
):
    async with member() as (server, _), listing(server) as reader:
        await reader.take(1)
        file = store_file(server._node.local.directory.parent)
        change_in_place(file, value_of(KEYS - 1)[:12], b"<wrong")
        assert await reader.take() == ErrorCodes.REFUSED_STREAM
        assert b"<wrong" not in reader.data


@pytest.mark.usefixtures("_patient")
@pytest.mark.parametrize("path", [methods.RANGE.path, RANGE_STREAM.path])
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_a_permission_change_ends_only_the_responses_of_users_who_lost_access(
    member, is_compacted, path
):
    async with member() as (server, client), AsyncExitStack() as stack:
        endpoint = f"127.0.0.1:{server.addresses[-1][1]}"
        auth = (await stack.enter_async_context(AsyncClient(endpoint))).auth
        for name in ("root", "loses", "keeps"):
            await auth.add_user(name, "pw")
            await auth.add_role(name)
            await auth.grant_role(name, name)
            await auth.grant_permission(name, "read", "k", prefix=True)
        await auth.enable()
        readers = []
        for name in ("loses", "keeps"):
            login = rpc.AuthenticateRequest(name=name, password="pw")
            token = (await client.call(methods.AUTHENTICATE, login)).token
            port, request = server.addresses[-1][1], rpc.RangeRequest(**ALL)
            reader = Reader(port, path, request, [("token", token)])
            readers.append(await stack.enter_async_context(reader))
            await readers[-1].take(1)
        root = await stack.enter_async_context(AsyncClient(endpoint, user="root", password="pw"))
        if is_compacted:
            await root.compact((await root.put("other", "")).revision, physical=True)
        await root.auth.revoke_role("loses", "loses")
        is_stream = path == RANGE_STREAM.path
        failure = Failure.AUTH_OLD_REVISION if is_stream else Failure.PERMISSION_DENIED
        assert await readers[0].take() == (failure.code, failure.text)
        assert await readers[1].take() == OK


@pytest.mark.usefixtures("_patient", "_full_disk")
async def test_a_cancelled_or_failed_large_range_response_leaves_no_reference_cycle(member):
    def answers():
        return [each for each in gc.get_objects() if type(each) in {ResponseBuilder, RelayedCall}]

    async with member(1, limit=12 << 20) as (server, client), AsyncExitStack() as stack:
        gc.collect()
        gc.disable()
        stack.callback(gc.enable)
        for options in ({}, KINDS[-1]):
            async with listing(server, **options) as leaving:
                await leaving.take(1)
                assert answers()
        async with listing(server) as failing:
            await failing.take(1)
            await delete_and_compact(client, physical=True)
            assert await failing.take() != OK
        await eventually(lambda: not answers())
        assert server._running.listener.budget.recount() == 0


async def test_the_client_retries_a_range_whose_response_breaks_off(member, monkeypatch):
    """Its first answer is longer than was measured, as if the store had changed."""
    measure, errors = long_reads.measure_range, [0, 5000]

    def wrong_once(*arguments):
        size = yield from measure(*arguments)
        return size._replace(total=size.total - errors.pop())

    monkeypatch.setattr(long_reads, "measure_range", wrong_once)
    async with (
        member() as (server, _),
        AsyncClient(f"127.0.0.1:{server.addresses[-1][1]}") as client,
    ):
        assert len((await client.range("k", prefix=True)).kvs) == KEYS
        assert not errors


@pytest.mark.usefixtures("_patient")
async def test_ranges_that_begin_in_one_loop_iteration_share_the_allowance_for_reading_ahead(
    member, monkeypatch
):
    # As on a fast machine, each Range is measured and begun within its first time slice.
    monkeypatch.setattr(read_scheduler, "READ_SLICE_S", 600)
    monkeypatch.setattr(read_scheduler.Pause, "slice_s", property(lambda _: 600, lambda *_: None))
    async with member() as (server, _):
        client = Client(server.addresses[-1][1])
        await client.get(b"other")  # once connected, the client sends the requests together
        lists = (client.call(methods.RANGE, rpc.RangeRequest(**ALL)) for _ in range(24))
        assert {len(each.kvs) for each in await asyncio.gather(*lists)} == {KEYS}
        await client.channel.close()
