"""Clients that stay a while and are replaced, and what the cluster has acknowledged to them.

Each waits for its answers and pauses, so a busy machine gets less load. A worker's error ends
the run.
"""

import asyncio
import os
import random
import time
from collections import Counter
from contextlib import closing, suppress

from benchmarks.connection import call, connect
from benchmarks.errors import CallError
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.steady import Stream
from pykvd.client import TLS, AsyncClient, Times
from pykvd.pb import rpc_pb2 as rpc

#: The name in the cluster's certificate, and the password that `enable_auth` gives.
USER, PASSWORD = "benchmark", "pw"
PATIENCE_S = 120
WORKERS, VISITORS = 12, 50
#: Averages: how long a client stays, and a worker's pause between two steps.
STAY_S, PAUSE_S = 20, 1.5
#: So large that the log's segments and the cache of recent records turn over in a few minutes.
VALUE_BYTES = 128 << 10
_TIMES = Times(dial=30, keepalive_timeout=30)
_LOGIN, _GRANT, _PUT, _WATCH = (
    Method(f"/etcdserverpb.{path}", "127.0.0.1")
    for path in ("Auth/Authenticate", "Lease/LeaseGrant", "KV/Put", "Watch/Watch")
)


def _about(seconds):
    return random.uniform(0, 2 * seconds)


class Fleet:
    """Works under the prefix `fleet/` until `ending` is set."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._tls = TLS(
            cluster.authority.file, cluster.certificate.certificate, cluster.certificate.key
        )
        self.ending = asyncio.Event()
        self.done = Counter()
        #: The version and the value of each key. A version also shows a lost earlier write.
        self.acknowledged = {}
        self._unclaimed = set()

    def client(self, **login):
        """A new client of all members; without a login its certificate names the user."""
        urls = [f"https://127.0.0.1:{each.tls_port}" for each in self._cluster]
        random.shuffle(urls)
        return AsyncClient(urls, tls=self._tls, times=_TIMES, timeout=PATIENCE_S, **login)

    async def pause(self, seconds):
        """Wait, at most until the end; returns whether the run goes on."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self.ending.wait(), seconds)
        return not self.ending.is_set()

    async def run(self):
        """Return when all clients have left."""
        async with asyncio.TaskGroup() as tasks:
            for number, life in enumerate([self._work] * WORKERS + [self._visit] * VISITORS):
                tasks.create_task(self._replace(life, number))
        assert self.done["failed visits"] < self.done["clients"] / 4, "too many visits failed"

    async def _replace(self, life, number):
        await self.pause(random.uniform(0, STAY_S))
        while await self.pause(0.1):
            await life(number)
            self.done["clients"] += 1

    async def _work(self, number):
        """A program with our client, which leaves in good order."""
        key, until = f"fleet/kept/{number}", time.monotonic() + _about(STAY_S)
        login = random.choice([{}, {"user": USER, "password": PASSWORD}])
        async with (
            self.client(**login) as client,
            client.register(f"fleet/workers/{os.urandom(8).hex()}", "", ttl=30),
        ):
            while await self.pause(_about(PAUSE_S)) and time.monotonic() < until:
                await random.choice([self._watch, self._count, self._queue])(client, key)

    async def _put(self, client, key, value):
        await client.put(key, value)
        self.acknowledged[key] = self.acknowledged.get(key, [0])[0] + 1, value
        self.done["checked writes"] += 1

    async def _watch(self, client, key):
        async with client.watch(key) as events:
            await self._put(client, key, os.urandom(VALUE_BYTES))
            # A member that lags may first show the write before.
            while (await events.get(timeout=PATIENCE_S)).kv.value != self.acknowledged[key][1]:
                pass

    async def _count(self, client, _key):
        name = f"counter-{random.randrange(3)}"
        key = f"fleet/kept/{name}"
        async with client.lock(f"fleet/locks/{name}", ttl=PATIENCE_S, timeout=PATIENCE_S):
            count = int(await client.get_text(key, "0")) + 1
            await self._put(client, key, b"%d" % count)
            assert self.acknowledged[key][0] == count, f"{key} has lost a write"

    async def _queue(self, client, _key):
        queue, job = client.namespace("fleet/").queue("jobs"), os.urandom(16)
        self._unclaimed.add(job)
        await queue.put(job)
        async with queue.claim(ttl=PATIENCE_S, timeout=PATIENCE_S) as claimed:
            self._unclaimed.remove(claimed)
        self.done["jobs"] += 1

    async def _visit(self, _number):
        """A program that vanishes with a token, a watch and a lease. It repeats no call."""
        port, key = random.choice(self._cluster.servers).tls_port, b"fleet/" + os.urandom(8)
        try:
            with closing(
                await connect(port, tls=True, certificate=self._cluster.certificate)
            ) as link:
                await call(
                    link, _LOGIN, framed(rpc.AuthenticateRequest(name=USER, password=PASSWORD))
                )
                Stream(link, _WATCH).send(rpc.WatchRequest(create_request={"key": key}))
                granted = await call(link, _GRANT, framed(rpc.LeaseGrantRequest(TTL=10)))
                lease = rpc.LeaseGrantResponse.FromString(granted).ID
                await call(link, _PUT, framed(rpc.PutRequest(key=key, lease=lease)))
                await self.pause(_about(STAY_S))
        except (CallError, OSError):
            self.done["failed visits"] += 1
