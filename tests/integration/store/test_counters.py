"""Counters that are sent or stored in a fixed width, started near their limits.

One of 64 bits lasts for ever, unless something on its way has only 32.
"""

import asyncio
import socket
from unittest.mock import Mock

import pytest

import pykvd
from pykvd import backup
from pykvd.api.v3.lease import LeaseIds
from pykvd.client.wire import shared
from pykvd.net.transport.frames import MAX_STREAM_ID
from pykvd.server.workers import channel
from pykvd.server.workers.front import Front
from pykvd.store.apply.receipts import Receipts
from pykvd.store.auth.store import AuthStore
from pykvd.store.wal.log import Wal
from tests.harness import eventually
from tests.integration.cluster.together import together

LIMITS = [2**31, 2**32, 2**62]


@pytest.fixture
async def worker():
    """A worker's front, the main process's end of its channel, and what arrives there."""
    heard = {kind: asyncio.Queue() for kind in (channel.HEAD, channel.STREAM, channel.DROP_COPIES)}
    handlers = {kind: lambda *record, to=to: to.put_nowait(record) for kind, to in heard.items()}
    front, main = Front({}, lambda: None), channel.Channel(handlers, lambda: None)
    ours, theirs = socket.socketpair()
    await asyncio.get_running_loop().create_unix_connection(lambda: main, sock=ours)
    await asyncio.get_running_loop().create_unix_connection(lambda: front.channel, sock=theirs)
    yield front, main, heard
    front.channel.close()
    main.close()


@pytest.mark.parametrize("limit", LIMITS)
async def test_worker_streams_still_get_their_messages_when_call_ids_pass_their_integer_limit(
    worker, limit
):
    front, main, heard = worker
    head, start = Mock(path="/Watch"), front.streams(["/Watch"])["/Watch"]
    streams = [Mock(head=head, metadata={}, peer="", common_name="") for _ in range(8)]
    start(streams[0])
    front._number = limit - 3
    for stream in streams[1:]:
        start(stream)
    for position in range(len(streams)):
        number, _, _ = await heard[channel.STREAM].get()
        main.send(channel.OWN_MESSAGE, number, 0, b"%d" % position)

    async def delivered():
        return streams[-1].send.called

    await eventually(delivered, "the messages")
    for position, stream in enumerate(streams):
        stream.send.assert_called_once_with(b"%d" % position)


@pytest.mark.parametrize("limit", LIMITS)
async def test_a_workers_cache_invalidation_counter_does_not_overflow_at_fixed_integer_widths(
    worker, limit
):
    front, main, heard = worker
    front._cache.epoch = limit - 1
    main.send(channel.ANSWER, 0, False)
    assert await heard[channel.DROP_COPIES].get() == (0, limit, b"")


def write_and_watch(client):
    """Returns the revisions of some writes, which a watch has seen once each."""
    with client.watch("k") as watch:
        revisions = [client.put("k", str(number)).revision for number in range(8)]
        assert [int(watch.get(60).value) for _ in revisions] == list(range(8))
    return revisions


def test_a_client_reconnects_when_its_http2_stream_ids_run_out(monkeypatch):
    made = []

    def aged(*arguments, make=shared.ClientConnection, **options):
        made.append(make(*arguments, **options))
        made[-1]._next_id = MAX_STREAM_ID - 6
        return made[-1]

    monkeypatch.setattr(shared, "ClientConnection", aged)
    with pykvd.serve(port=0) as server, pykvd.Client(server.endpoint, timeout=60) as client:
        assert write_and_watch(client) == list(range(2, 10))
    assert len(made) > 2


@pytest.mark.parametrize("limit", LIMITS)
def test_writes_watches_and_compaction_work_across_integer_limits_of_the_revision(
    tmp_path, limit, monkeypatch
):
    monkeypatch.setattr("pykvd.store.apply.recoveries.clock_revision", lambda _: 0)
    snapshot, data = tmp_path / "snapshot", tmp_path / "data"
    with pykvd.serve() as server, server.client() as client:
        client.maintenance.save_snapshot(snapshot)
    backup.restore_snapshot(snapshot, backup.Target(data_dir=data), bump_revision=limit - 5)
    config = pykvd.Config(data_dir=str(data))
    with pykvd.serve(config, port=0) as server, server.client() as client:
        assert write_and_watch(client) == list(range(limit - 3, limit + 5))
        client.compact(limit)
    with pykvd.serve(config, port=0) as server, server.client() as client:
        assert client.get("k", revision=limit).value == b"3"


@pytest.mark.parametrize("limit", LIMITS)
def test_dedup_auth_revision_and_wal_segment_counters_do_not_overflow_at_integer_widths(
    tmp_path, monkeypatch, limit
):
    def age(kind, counter):
        def load(self, *tables, real=kind.load):
            real(self, *tables)
            setattr(self, counter, limit - 2)

        aged.setattr(kind, "load", load)

    def start_segment(self, sequence, real=Wal._start_segment):
        real(self, sequence or limit)

    config = pykvd.Config(data_dir=str(tmp_path), bcrypt_cost=4)
    with monkeypatch.context() as aged:
        age(Receipts, "count")
        age(AuthStore, "revision")
        aged.setattr(Wal, "_start_segment", start_segment)
        with pykvd.serve(config, port=0) as server, pykvd.Client(server.endpoint) as client:
            assert write_and_watch(client) == list(range(2, 10))
            client.auth.add_role("root")
            client.auth.add_user("root", "secret")
            client.auth.grant_role("root", "root")
            client.auth.enable()
    assert [*tmp_path.rglob(f"{limit:016x}-*.wal")]
    with (
        pykvd.serve(config, port=0) as server,
        pykvd.Client(server.endpoint, user="root", password="secret") as client,
    ):
        assert write_and_watch(client) == list(range(10, 18))
        assert client.auth.status().revision > limit


@pytest.mark.in_ci
@pytest.mark.parametrize("limit", [2**32, 2**31, 2**62])
async def test_a_cluster_works_across_integer_limits_of_raft_indexes_and_terms(
    tmp_path, monkeypatch, limit
):
    for module in ("founding", "storage"):
        name = f"pykvd.store.datadir.{module}.BOOTSTRAP_ENTRY"
        monkeypatch.setattr(name, (limit - 12, limit - 2))
    async with together(tmp_path) as cluster:
        for node in map(cluster.node, cluster.servers):
            node.reads.queue._context = node.raft._raft.reads._last_round = limit - 3
            proposals = node.writes.proposals
            # They begin at a random number, and must not go back.
            proposals._sequence = proposals._settled = (proposals._sequence | limit - 1) + limit - 3
        for client in [*cluster.clients.values()] * 6:
            revision = await client.put(b"k")
            assert (await client.get(b"k")).kvs[0].mod_revision == revision
        await cluster.stop()
        await cluster.start()
        for client in cluster.clients.values():
            assert (await client.get(b"k")).kvs[0].version == 18
            status = await client.status()
            assert min(status.raftIndex, status.raftTerm) >= limit


@pytest.mark.parametrize("limit", [2**47, 2**63])
def test_lease_ids_stay_positive_and_unique_at_the_counters_limit(limit):
    ids = LeaseIds(member_id=1, first=0)
    ids._next = limit - 3
    assert len({each for _ in range(8) if 0 < (each := ids()) < 2**63}) == 8
