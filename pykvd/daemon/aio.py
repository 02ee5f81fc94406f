"""`pykvd.open_async` and its client.

Threads of its own wait for the daemon: the application's jobs may fill the loop's executor.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Unpack

from pykvd.client import AsyncClient
from pykvd.client.aio.starting import AwaitableContext
from pykvd.client.inputs import arguments
from pykvd.client.services.read_cache import ReadCache
from pykvd.client.wire.asynchronous import AsyncioTransport
from pykvd.client.wire.endpoint import Endpoint
from pykvd.common import clocks
from pykvd.common.threads import in_thread
from pykvd.daemon.attachment import START_TIMEOUT_S, Attachment
from pykvd.daemon.database import ClientOptions, adopt_limit, client_options
from pykvd.daemon.protocol import LINGER_S

if TYPE_CHECKING:
    import os

    from pykvd.common.clocks import Duration
    from pykvd.config import Config
    from pykvd.net.transport.client_driver import ClientDriver


class AsyncDatabase(AsyncClient):
    """An `AsyncClient` that keeps its directory's server running; made by `pykvd.open_async`."""

    def __init__(
        self, attachment: Attachment, *, cache_bytes: int = arguments.CACHE_BYTES, **options: Any
    ) -> None:
        super().__init__([attachment.endpoint], **options)
        self._attachment = attachment
        self._read_cache = attachment.cache = ReadCache(cache_bytes, is_async=True)
        self._engine.on_owned = attachment.owned_locks.add
        self._runner.dial = lambda _: _Transport(attachment)

    def _place(self) -> str:
        return repr(self._attachment.files.directory)

    async def close(self) -> None:
        """Close the client. The server stops a few seconds after its last user has closed."""
        try:
            await super().close()
        finally:
            if not self._is_view:
                self._attachment.close()

    async def wait_stopped(self, timeout: Duration = START_TIMEOUT_S) -> None:  # noqa: ASYNC109
        """Close the client, and wait until the server has stopped; see `Database.wait_stopped`."""
        await self.close()
        await in_thread(lambda: self._attachment.wait_stopped(timeout))
        self._attachment.check_archived()


class _Transport(AsyncioTransport):
    """The asyncio transport to a directory's daemon, which restarts the daemon if needed."""

    def __init__(self, attachment: Attachment) -> None:
        super().__init__(Endpoint.parse(attachment.endpoint))
        self._attachment = attachment

    def reconnect(self) -> None:
        """Keep the connection instead of reconnecting: a new one would reach the same server."""

    async def _connect(self) -> ClientDriver:
        # Wait only briefly for the daemon to start, so that a call that times out can report what
        # the start is waiting for. The call keeps retrying the connection until its own deadline.
        await in_thread(lambda: self._attachment.ensure(clocks.monotonic() + LINGER_S))
        return await super()._connect()


def open_async(
    path: str | os.PathLike[str],
    config: Config | None = None,
    *,
    start_timeout: Duration = START_TIMEOUT_S,
    cache_bytes: int = arguments.CACHE_BYTES,
    **options: Unpack[ClientOptions],
) -> AwaitableContext[AsyncDatabase]:
    """`pykvd.open` for asyncio: await the result, or enter it with `async with`."""
    attachment = Attachment.of(path, config)
    cache_bytes = arguments.integer("cache_bytes", cache_bytes)
    database = AsyncDatabase(attachment, cache_bytes=cache_bytes, **client_options(options))
    timeout = arguments.seconds("start_timeout", start_timeout)

    async def start() -> AsyncDatabase:
        try:
            await in_thread(lambda: attachment.open(timeout))
        except asyncio.CancelledError:
            attachment.close()
            raise
        adopt_limit(database._engine, attachment, options)
        return database

    return AwaitableContext(start)
