"""Tells a proxy when auth is enabled, so that it stops serving cached reads to anyone.

The proxy keeps a watch without a login at a member, which ends that watch once auth is on.
"""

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
    """Notices that auth gets enabled, by keeping a watch without credentials open at a member.

    It calls `ended` when the member cancels that watch, or the watch is lost.
    """

    def __init__(self, upstream: Upstream, ended: Callable[[], None]) -> None:
        self._upstream = upstream
        self._ended = ended
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Open the watch that notices auth, unless it is open already."""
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
        """Close the watch that notices auth, without calling `ended`."""
        if self._task:
            self._task.cancel()
