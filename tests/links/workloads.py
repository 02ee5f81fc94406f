"""The program that runs the clients of one release: jobs arrive as lines of JSON, and news leave.

It runs on the code of that release, so it imports only the public names of pykvd.
"""

import asyncio
import json
import logging
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import cycle
from time import monotonic

import grpc

import pykvd
from pykvd.pb import rpc_pb2 as rpc

#: Each blocking client needs up to two threads, and several hundred run at once.
THREADS = 1200


class Workload:
    """One client with its job. `report` sends news to the trial."""

    def __init__(self, job, report):
        self._job = job
        self._report = report
        self._outcome = {"is_lost": False, "failed_calls": 0, "lag": 0}
        self._is_blocking = job["client"] == "blocking"
        self._cleanup = AsyncExitStack()

    async def run(self):
        async with self._cleanup:
            try:
                await self._work()
            except Exception as error:  # noqa: BLE001 - any error ends a user's program too
                self._report(note=f"the workload has ended: {error!r}")
                self._outcome["is_lost"] = True
            self._report(outcome=self._outcome)

    async def _work(self):
        if self._job["client"] == "plain":
            await self._plain_lease()
            return
        kind = pykvd.Client if self._is_blocking else pykvd.AsyncClient
        client = kind(self._job["endpoints"])
        self._cleanup.push_async_callback(self._call, client.close)
        works = {
            "lease": self._lease,
            "lead": self._lead,
            "get": self._get,
            "refresh": self._refresh,
            "watch": self._watch,
        }
        await works[self._job["work"]](client)

    async def _call(self, method, *arguments, **options):
        if self._is_blocking:
            return await asyncio.to_thread(method, *arguments, **options)
        return await method(*arguments, **options)

    def _begin(self):
        """Let the faults begin; returns the time at which the history ends."""
        self._report(has_begun=True)
        return monotonic() + self._job["duration"]

    async def _hold(self, is_held):
        end = self._begin()
        while monotonic() < end:
            await asyncio.sleep(0.2)
            if not is_held():
                raise LookupError("lost")

    async def _repeat(self, method, *arguments):
        end = self._begin()
        while monotonic() < end:
            try:
                await self._call(method, *arguments, timeout=self._job["timeout"])
            except pykvd.EtcdError as error:
                self._report(note=f"a call has failed: {error!r}")
                self._outcome["failed_calls"] += 1
            await asyncio.sleep(self._job["every"])

    async def _lease(self, client):
        lease = await self._call(client.lease, self._job["ttl"])
        self._cleanup.callback(lease.let_go)
        if self._is_blocking:
            await self._call(lease.keep_alive)
        else:
            lease.keep_alive()
        await self._hold(lambda: lease.alive)

    async def _lead(self, client):
        terms = []
        is_over = threading.Event() if self._is_blocking else asyncio.Event()

        def work(term):
            terms.append(term)
            return is_over.wait()

        async def campaign():
            options = {"ttl": self._job["ttl"], "grace": self._job["grace"]}
            with suppress(pykvd.EtcdError):
                await self._call(client.lead, f"lead/{uuid.uuid4()}", work, **options)

        self._cleanup.callback(asyncio.create_task(campaign()).cancel)
        self._cleanup.callback(is_over.set)
        async with asyncio.timeout(20):
            while not terms:  # noqa: ASYNC110 - a thread may add the term
                await asyncio.sleep(0.02)
        await self._hold(lambda: terms[0].leading)

    async def _get(self, client):
        await self._call(client.get, "config")
        await self._repeat(client.get, "config")

    async def _refresh(self, client):
        lease = await self._call(client.lease, 600)
        await self._repeat(lease.refresh)

    async def _watch(self, client):
        """The key's value is the time of its put, so the lag is the age of the newest value."""
        watch = await self._call(client.watch, self._job["clock_key"])
        end = self._begin()
        newest = monotonic()
        while monotonic() < end:
            with suppress(TimeoutError):
                event = await self._call(watch.get, timeout=1)
                newest = float(event.kv.value)
            self._outcome["lag"] = max(self._outcome["lag"], monotonic() - newest)

    async def _plain_lease(self):
        """Renew as etcd's Go client does: on one stream, and at the next proxy after an error."""
        channels = [grpc.aio.insecure_channel(each) for each in self._job["endpoints"]]
        for channel in channels:
            self._cleanup.push_async_callback(channel.close)
        ttl = self._job["ttl"]
        grant = channels[0].unary_unary("/etcdserverpb.Lease/LeaseGrant")
        granted = await grant(rpc.LeaseGrantRequest(TTL=ttl).SerializeToString(), timeout=10)
        request = rpc.LeaseKeepAliveRequest(ID=rpc.LeaseGrantResponse.FromString(granted).ID)
        due = monotonic()
        expiry = due + ttl

        async def requests():
            while True:
                if monotonic() >= due:
                    yield request.SerializeToString()
                await asyncio.sleep(0.5)

        async def renew():
            nonlocal due, expiry
            for channel in cycle(channels):
                keep_alive = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
                try:
                    async for response in keep_alive(requests()):
                        left = rpc.LeaseKeepAliveResponse.FromString(response).TTL
                        due = monotonic() + left / 3
                        expiry = monotonic() + left
                except grpc.RpcError as error:
                    self._report(note=f"the stream has failed: {error.details()}")
                await asyncio.sleep(0.5)

        self._cleanup.callback(asyncio.create_task(renew()).cancel)
        await self._hold(lambda: monotonic() < expiry)


def send(**news):
    print(json.dumps(news), flush=True)


async def main():
    logging.disable()
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS))
    send(source=pykvd.__file__)
    tasks = []
    while line := await asyncio.to_thread(sys.stdin.readline):
        job = json.loads(line)
        tasks.append(asyncio.create_task(Workload(job, partial(send, run=job["run"])).run()))


if __name__ == "__main__":
    asyncio.run(main())
