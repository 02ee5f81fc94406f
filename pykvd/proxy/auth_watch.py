"""Tells a proxy when auth is enabled: a member then ends a watch that has no login."""

import asyncio
from collections.abc import Callable
from contextlib import closing, suppress

from pykvd.common.etcd.errors import RpcError
from pykvd.common.etcd.methods import WATCH
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.upstream import Upstream

_WITHOUT_EVENTS = rpc.WatchRequest(
    create_request=rpc.WatchCreateRequest(key=b"\0", filters=["NOPUT", "NODELETE"])
).SerializeToString()


class AuthWatch:
    """Calls `ended` once auth is on, or the member that would say so is lost."""

    def __init__(self, upstream: Upstream, ended: Callable[[], None]) -> None:
        self._upstream = upstream
        self._ended = ended
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to watch, unless it does already."""
        if self._task is None or self._task.done():
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def _run(self) -> None:
        with suppress(RpcError), closing(await self._upstream.stream(WATCH.path)) as stream:
            stream.send(_WITHOUT_EVENTS)
            while message := await stream.receive():
                if rpc.WatchResponse.FromString(message).canceled:
                    break
        self._ended()

    def close(self) -> None:
        """Stop watching."""
        if self._task:
            self._task.cancel()
