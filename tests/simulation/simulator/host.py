"""A machine that starts its server with --join, whatever its disk holds.

Without data the server looks for the cluster, as the product does, and becomes a member with an id
of its own: another `Process`. What the host was before is gone for good.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from pykvd import Config
from pykvd.cluster.autopilot.reports import MemberState
from pykvd.cluster.discovery.survey import as_json
from pykvd.cluster.peer import wire
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.config.urls import URL
from pykvd.server.forming.bootstrap import bootstrap_member
from tests.simulation.simulator.loop import ProcessLoop

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from pykvd.net.transport import UnaryHandler
    from pykvd.store.datadir.founding import Bootstrap
    from tests.simulation.simulator.member import Process
    from tests.simulation.simulator.world import World

    Reply = Callable[[bytes | Exception], None]

STABLE_SECONDS = 1.0
"""How long a learner must be healthy to get its vote."""


class Host:
    """One machine; `id` is its address while its server is no member."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.id = number
        self.url = peer_url(number)
        self.process: Process | None = None
        """The member that it is or was."""
        self.leaving = False
        """Whether it is not meant to come back once it is removed."""
        self._loop: ProcessLoop | None = None
        self._unary: Mapping[str, UnaryHandler] = {}

    @property
    def config(self) -> Config:
        """The options of its server."""
        plan = self.world.plan
        return Config(
            name=f"m{self.id}",
            data_dir=str(self.world.directory / f"new m{self.id}"),
            join=("members.test",),
            initial_advertise_peer_urls=(URL.parse(self.url),),
            stabilization_time=STABLE_SECONDS,
            remove_dead_after=plan.remove_dead_after,
            min_members=plan.min_members,
        )

    @property
    def seeks(self) -> bool:
        """Whether its server looks for the cluster."""
        return self._loop is not None

    @property
    def is_member(self) -> bool:
        """Whether it has the data of a member that was not removed."""
        return self.process is not None and not self.process.gone

    @property
    def address(self) -> int:
        """Where the network finds it."""
        return self.process.id if self.process is not None and self.is_member else self.id

    # A server without data

    def seek(self) -> None:
        """Start the server without data, again if it does that already."""
        if self.is_member:
            return
        if self._loop is not None:
            self._loop.kill()
        self.world.note("host %d looks for the cluster", self.id)
        scheduler = self.world.scheduler
        loop = ProcessLoop(scheduler, rate=1.0, offset=0.0, stepped=lambda: None)
        loop.owner, self._loop, self._unary = self, loop, {}
        loop.run(lambda: loop.create_task(self._seek(loop)))

    async def _seek(self, loop: ProcessLoop) -> None:
        try:
            bootstrap = await bootstrap_member(self.config, None, self._answering)
        except Exception as error:
            loop.fail(error)
            raise
        assert bootstrap is not None
        self.world.scheduler.after(0.0, lambda: self._join(loop, bootstrap))

    @asynccontextmanager
    async def _answering(
        self, unary: Mapping[str, UnaryHandler], _streams: object
    ) -> AsyncIterator[None]:
        self._unary = unary
        yield
        self._unary = {}

    def _join(self, loop: ProcessLoop, bootstrap: Bootstrap) -> None:
        if loop.alive:
            loop.kill()
            self._loop = None
            self.world.note("host %d is m%d now", self.id, bootstrap.identity.member_id)
            self.world.make_member(self, bootstrap).start()

    # Calls of others

    def serve(self, path: str, payload: bytes, reply: Reply) -> None:
        """Answer a call to its peer URL."""
        process = self.process
        if process is not None and process.running:
            process.loop.run(lambda: _serve_member(process, path, payload, reply))
        elif self._loop is not None:
            self._loop.run(lambda: self._serve_newcomer(path, payload, reply))
        else:
            reply(ConnectionRefusedError(111, "Connection refused"))

    def _serve_newcomer(self, path: str, payload: bytes, reply: Reply) -> None:
        handler = self._unary.get(path)
        try:
            answer = handler(None, payload) if handler else _unknown()  # type: ignore[arg-type]
        except RpcError as error:
            reply(error)
        else:
            assert answer is not None
            reply(answer)


def peer_url(number: int) -> str:
    """The peer URL of a host."""
    return f"http://m{number}:2380"


def _unknown() -> bytes:
    raise RpcError(Code.UNIMPLEMENTED, "unknown method")


def _serve_member(process: Process, path: str, payload: bytes, reply: Reply) -> None:
    node = process.node

    async def join() -> None:
        try:
            reply(await node.peer_events.forwarded("join", payload))
        except RpcError as error:
            reply(error)

    if path == wire.MEMBERS:
        reply(wire.encode_members(node.local.cluster_id, node.peer_events.members()))
    elif path == wire.MEET and json.loads(payload)["kind"] == "hello":
        members = tuple(node.local.membership.in_order())
        state = MemberState(node.local.cluster_id, members, member_id=process.id)
        reply(json.dumps(as_json(state)).encode())
    elif path == wire.JOIN:
        asyncio.get_running_loop().create_task(join())
    else:
        reply(RpcError(Code.UNIMPLEMENTED, "unknown method"))
