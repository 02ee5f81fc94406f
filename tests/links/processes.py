"""The processes of a trial: one cluster for all runs, and each release's clients and proxies."""

import asyncio
import json
import os
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from time import monotonic

import pykvd
from tests.harness.ports import free_port
from tests.links.histories import NAMESPACE
from tests.links.relay import HOST

WORKLOADS = Path(__file__).with_name("workloads.py")
#: The key whose value is the time of its last put. It is visible inside the namespace too.
CLOCK_KEY = NAMESPACE + "clock"
#: Seconds after which a put of the clock shows a busy machine.
LATE = 0.25


class Release:
    """The code in the folder `source`, and the process that runs its clients."""

    def __init__(self, name, source):
        self.name = name
        self._source = source
        self._inboxes = []

    async def spawn(self, stack, *arguments, **options):
        """Start a Python with this release's code, which ends with `stack`."""
        environment = os.environ | {"PYTHONPATH": str(self._source)}
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-P", *arguments, env=environment, **options
        )

        async def end():
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()

        stack.push_async_callback(end)
        return process

    async def start_clients(self, stack):
        self._clients = await self.spawn(stack, WORKLOADS, stdin=PIPE, stdout=PIPE)
        greeting = json.loads(await self._clients.stdout.readline())
        assert Path(greeting["source"]).is_relative_to(self._source), greeting
        stack.callback(asyncio.create_task(self._sort_news()).cancel)

    async def _sort_news(self):
        async for line in self._clients.stdout:
            news = json.loads(line)
            self._inboxes[news["run"]].put_nowait(news)

    def submit(self, job):
        """Start a workload; returns the queue of its news."""
        line = json.dumps(job | {"run": len(self._inboxes)})
        self._inboxes.append(asyncio.Queue())
        self._clients.stdin.write(f"{line}\n".encode())
        return self._inboxes[-1]

    async def start_proxy(self, stack, endpoints, namespace):
        """Returns the proxy's endpoint, once it listens."""
        port = free_port()
        flags = [
            f"--listen-addr={HOST}:{port}",
            f"--endpoints={','.join(endpoints)}",
            f"--namespace={namespace}",
        ]
        await self.spawn(stack, "-m", "pykvd", "grpc-proxy", "start", *flags, stderr=DEVNULL)
        async with asyncio.timeout(30):
            while True:
                await asyncio.sleep(0.02)
                with suppress(OSError):
                    _, writer = await asyncio.open_connection(HOST, port)
                    writer.close()
                    return f"{HOST}:{port}"


class Cluster:
    """Three members, whose election timeout is too long for any load on this machine."""

    def __init__(self):
        self.ports = [free_port() for _ in range(3)]
        self._put_delays = []

    async def start(self, stack, release):
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="pykvd-links-"))
        peer_urls = {port: f"http://{HOST}:{free_port()}" for port in self.ports}
        members = ",".join(f"m{port}={url}" for port, url in peer_urls.items())
        for port, peer_url in peer_urls.items():
            flags = [
                f"--name=m{port}",
                f"--data-dir={folder}/{port}",
                f"--listen-client-urls=http://{HOST}:{port}",
                f"--advertise-client-urls=http://{HOST}:{port}",
                f"--listen-peer-urls={peer_url}",
                f"--initial-advertise-peer-urls={peer_url}",
                f"--initial-cluster={members}",
                "--election-timeout=3000",
                "--unsafe-no-fsync",
            ]
            await release.spawn(stack, "-m", "pykvd", *flags, stderr=DEVNULL)
        endpoints = [f"{HOST}:{port}" for port in self.ports]
        client = pykvd.AsyncClient(endpoints, timeout=40, wait_for_server=True)
        await stack.enter_async_context(client)
        for _ in endpoints:
            await client.put("config", "1")
        stack.callback(asyncio.create_task(self._write_clock(client)).cancel)

    async def _write_clock(self, client):
        while True:
            due = monotonic() + 0.5
            await asyncio.sleep(0.5)
            await client.put(CLOCK_KEY, str(monotonic()))
            self._put_delays.append(monotonic() - due)

    @property
    def late_share(self):
        """The share of late puts among those of the clock, which pass no relay."""
        late = [delay for delay in self._put_delays if delay > LATE]
        return len(late) / max(len(self._put_delays), 1)
