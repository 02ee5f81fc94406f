"""A program on the real `AsyncClient`, with real HTTP/2 connections to the simulated members."""

from __future__ import annotations

import asyncio
import errno
import os
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import NamedTuple

import pytest

from pykvd.api.v3.access import Access
from pykvd.api.v3.guard import Guard
from pykvd.client import AsyncClient, EtcdError
from pykvd.client.wire import asynchronous
from pykvd.client.wire.limits import GONE, KEEPALIVE_PAUSE, SILENT
from pykvd.common import clocks, platforms
from pykvd.common.etcd import methods
from pykvd.net.transport import Server
from pykvd.net.transport.client_connection import ClientConnection
from pykvd.net.transport.client_driver import ClientDriver
from tests.simulation.simulator.loop import ProcessLoop

#: One way between the program and a member, in seconds.
DELAY = 0.0005


def _listen(process):
    """The member's services behind the transport; its list of members is empty."""
    node, offered = process.node, process.offered
    access = Access(node.applier, node.committer, node.audit)
    guard = Guard(node.local, node.applier, node.reads, node.timings, access)
    members = {methods.MEMBER_LIST.path: lambda call, _: node.reads.read(call, bytes)}
    server = Server(
        unary=offered._unary | guard.unary(members),
        streams=offered._streams | guard.streams({methods.WATCH.path: offered.watch}),
        scheduler=node.scheduler,
    )
    server.time = process.loop.time
    process.loop.run(server._start)
    return server


class _Socket:
    """One end of a connection. A frozen process reads later, one without power never."""

    def __init__(self, scheduler, loop, protocol):
        self._scheduler, self._loop, self._protocol = scheduler, loop, protocol
        self._closed = False
        self.other = None
        self._arrive(partial(protocol.connection_made, self))

    def _arrive(self, work):
        self._scheduler.after(DELAY, partial(self._loop.run, lambda: self._closed or work()))

    def write(self, data):
        if self._loop.alive:
            self.other._arrive(partial(self.other._protocol.data_received, bytes(data)))

    def close(self):
        if not self._closed:
            self._closed = True
            self._loop.call_soon(self._protocol.connection_lost, None)
            self.other._arrive(self.other.close)

    abort = close

    def is_closing(self):
        return self._closed

    def can_write_eof(self):
        return False

    def get_extra_info(self, name, default=None):
        return ("10.0.0.1", 1) if name == "peername" else default

    def set_write_buffer_limits(self, high, low):
        """There is no buffer."""

    def get_write_buffer_size(self):
        return 0


class Call(NamedTuple):
    """A call that has ended."""

    began: float
    seconds: float
    error: EtcdError | None


class Application:
    """Its client knows `members`, in that order. Each Put has a key of its own."""

    def __init__(self, script, members):
        self._script, self._scheduler = script, script.world.scheduler
        self._rng = script.world.rng_for("application")
        self._servers, self._sockets = {}, {}
        self._numbers = count()
        self.loop = ProcessLoop(self._scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        self.endpoints = [f"127.0.0.1:{each.id}" for each in members]
        self.client = None
        self.calls = []
        #: When each Put was acknowledged, and when its event came.
        self.written, self.seen = {}, {}

    async def dial(self, endpoint, _tls, times, limits):
        """In place of `asynchronous.dial`."""
        driver = ClientDriver(
            ClientConnection(endpoint.authority, limits=limits),
            times.keepalive(),
            pause=KEEPALIVE_PAUSE,
            clock=self.loop.time,
            silent=SILENT,
            explain_loss=lambda _: GONE,
        )
        async with asyncio.timeout(times.dial):
            await self._connect(self._script.world.members[endpoint.port], driver)
            await driver.handshake
        return driver

    async def _connect(self, process, protocol):
        await asyncio.sleep(2 * DELAY)
        if not process.serving:
            if process.refuses or process.running:
                raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
            await self.loop.create_future()
        self._scheduler.after(0.0, partial(self._accept, process, protocol))

    def _accept(self, process, protocol):
        if process.loop not in self._servers:
            self._servers[process.loop] = _listen(process)
        near = _Socket(self._scheduler, self.loop, protocol)
        far = _Socket(self._scheduler, process.loop, self._servers[process.loop]._make_protocol())
        near.other, far.other = far, near
        self._sockets.setdefault(process.loop, []).append(far)

    def kill(self, process):
        """Kill a member; its kernel closes the connections."""
        process.kill()
        for each in self._sockets.get(process.loop, ()):
            each.close()

    def start(self, work):
        """Run a coroutine in the background."""
        return self.loop.create_task(work)

    def do(self, work):
        """The result of a coroutine."""
        task = self.start(work)
        self._script.until(task.done)
        return task.result()

    async def call(self):
        """Make a Put or a Get, and record it."""
        began, error, key = self._scheduler.now, None, b"app/%d" % next(self._numbers)
        try:
            if self._rng.random() < 0.7:
                await self.client.put(key, "")
                self.written[key] = self._scheduler.now
            else:
                await self.client.get(key)
        except EtcdError as failure:
            error = failure
        self.calls.append(Call(began, self._scheduler.now - began, error))

    async def keep_calling(self, seconds, *, waits):
        """Make five calls a second; it `waits` for each, or not, like a server with many users."""
        end = self._scheduler.now + seconds
        async with asyncio.TaskGroup() as group:
            while self._scheduler.now < end:
                task = group.create_task(self.call())
                if waits:
                    await task
                await asyncio.sleep(self._rng.uniform(0.1, 0.3))

    async def follow(self, watch):
        """Record the events of a watch."""
        async for event in watch:
            assert event.key not in self.seen, "a Put was applied twice"
            self.seen[event.key] = self._scheduler.now


@contextmanager
def application(script, members):
    """An `Application` on the script's time and chance."""
    app = Application(script, members)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clocks, "monotonic", app.loop.time)
        patch.setattr(os, "urandom", script.world.rng_for("ids").randbytes)
        patch.setattr(platforms, "urandom", os.urandom)
        patch.setattr(asynchronous, "dial", app.dial)
        app.client = AsyncClient(app.endpoints)
        try:
            yield app
        finally:
            app.loop.kill()
