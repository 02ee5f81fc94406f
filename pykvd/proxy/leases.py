"""Renews leases for many clients over one stream."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.errors import RpcError
from pykvd.methods import LEASE_KEEP_ALIVE
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.upstream import metadata_of, unreachable
from pykvd.shield import shield

if TYPE_CHECKING:
    from pykvd.client.transport import AsyncStream as Sending
    from pykvd.client.transport import Metadata
    from pykvd.proxy.upstream import Upstream
    from pykvd.transport import AsyncStream


class KeepAlives:
    """Combines renewals: requests for a lease that is being renewed share the answer."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._renewers: dict[Metadata, _Renewer] = {}

    async def serve(self, stream: AsyncStream) -> None:
        """Answer the requests of one client's stream."""
        metadata = metadata_of(stream.metadata)
        async for message in stream:
            lease = rpc.LeaseKeepAliveRequest.FromString(message).ID
            renewer = self._renewers.get(metadata)
            if renewer is None or renewer.ended:
                renewer = self._renewers[metadata] = _Renewer(self._upstream, metadata)
            await stream.send(await renewer.renew(lease))

    def close(self) -> None:
        """End the streams."""
        for renewer in self._renewers.values():
            renewer.close()


class _Renewer:
    """One stream to a member, for clients with the same login."""

    def __init__(self, upstream: Upstream, metadata: Metadata) -> None:
        self._upstream = upstream
        self._metadata = metadata
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._wanted: asyncio.Queue[int] = asyncio.Queue()
        self._stream: Sending | None = None
        self._task = asyncio.get_running_loop().create_task(self._run())

    @property
    def ended(self) -> bool:
        """Whether another one is needed."""
        return self._task.done()

    async def renew(self, lease: int) -> bytes:
        """Return the member's answer. Raises RpcError."""
        answer = self._waiting.get(lease)
        if answer is None:
            answer = self._waiting[lease] = asyncio.get_running_loop().create_future()
            self._wanted.put_nowait(lease)
        return await shield(answer)

    async def _run(self) -> None:
        failure = unreachable("the stream has ended")
        try:
            stream = await self._upstream.stream(LEASE_KEEP_ALIVE.path, self._metadata)
            sending = asyncio.get_running_loop().create_task(self._send(stream))
            try:
                while (message := await stream.receive()) is not None:
                    lease = rpc.LeaseKeepAliveResponse.FromString(message).ID
                    if (answer := self._waiting.pop(lease, None)) and not answer.done():
                        answer.set_result(message)
            finally:
                sending.cancel()
                stream.close()
        except RpcError as error:
            failure = error
        finally:
            for answer in self._waiting.values():
                if not answer.done():
                    answer.set_exception(failure)
                    answer.exception()  # its client may have left

    async def _send(self, stream: Sending) -> None:
        while True:
            request = rpc.LeaseKeepAliveRequest(ID=await self._wanted.get())
            stream.send(request.SerializeToString())

    def close(self) -> None:
        """End the stream."""
        self._task.cancel()
