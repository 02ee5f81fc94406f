"""A member whose store has more keys than its memory limit lets it read ahead."""

import asyncio
import shutil
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.member import Server
from pykvd.server.workers.processes import Workers
from tests.harness import methods
from tests.harness.damage import store_file
from tests.integration.store.serving import config, connected, serving

KEYS, VALUE_BYTES = 1500, 4000
SIZE = KEYS * VALUE_BYTES
LIMIT = 16 << 20
ALL = {"key": b"k", "range_end": b"l"}


class Unembedded(Server):
    """As in the command, it may have workers."""

    _embedded = False


def value_of(number):
    return (b"<value %04d>" % (number * 7 % KEYS)).ljust(VALUE_BYTES + number % 50)


async def fill(client, value=value_of):
    for start in range(0, KEYS, 100):
        puts = [
            {"request_put": {"key": b"k%04d" % n, "value": value(n)}}
            for n in range(start, start + 100)
        ]
        await client.call(methods.TXN, rpc.TxnRequest(success=puts))


async def delete_and_compact(client, *, physical=False):
    await client.delete(b"k", b"l")
    await client.compact(await client.put(b"k1499", b"new"), physical=physical)


@pytest.fixture(scope="module")
def filled(tmp_path_factory):
    """A data directory, so that the records are read from the file."""

    async def make():
        async with serving(directory) as client:
            await fill(client)

    directory = tmp_path_factory.mktemp("filled")
    asyncio.run(make())
    return directory


@pytest.fixture(scope="module")
def emptied(filled, tmp_path_factory):
    """The store's file after all its keys were deleted and compacted."""

    async def make():
        async with serving(directory) as client:
            await delete_and_compact(client, physical=True)
            await client.call(methods.DEFRAGMENT)

    directory = shutil.copytree(filled, tmp_path_factory.mktemp("emptied") / "data")
    asyncio.run(make())
    return store_file(directory)


async def install(server, file):
    """Switch to another file, as a follower does that gets a snapshot."""
    node = server._node
    await node.committer.flush()
    received = shutil.copy(file, node.local.directory / "snapshot")
    await node.store.install(received, {}, node.hub.resync)


@pytest.fixture
def member(filled, tmp_path):
    """Starts a member with those keys; it yields the server and a client."""

    @asynccontextmanager
    async def start(workers=0, limit=LIMIT, **more):
        directory = shutil.copytree(filled, tmp_path / "data")
        options = {"workers": workers, "connection_memory_bytes": limit, "bcrypt_cost": 4}
        server = Unembedded(replace(config(directory, **options), **more))
        server.workers_type = Workers if workers else None
        async with server, connected(server) as client:
            yield server, client

    return start
