"""The blocking client of `pykvd.open`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypedDict

from pykvd.client import Client
from pykvd.client.inputs import arguments
from pykvd.client.services.read_cache import ReadCache
from pykvd.client.wire.blocking import BlockingTransport
from pykvd.client.wire.endpoint import Endpoint
from pykvd.daemon.attachment import START_TIMEOUT_S, Attachment
from pykvd.daemon.protocol import stored_settings

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.wire.shared import Connection
    from pykvd.common.clocks import Duration


class ClientOptions(TypedDict, total=False):
    """The options of `pykvd.open` that configure the client.

    `user`, `password`, `timeout`, `max_request_bytes` and `tracing` are as for `Client`.
    """

    user: str | None
    password: str | None
    timeout: Duration
    max_request_bytes: int
    tracing: bool


def client_options(options: ClientOptions) -> dict[str, Any]:
    """Turn `pykvd.open`'s options into the client's arguments; TypeError for unknown ones."""
    if unknown := options.keys() - ClientOptions.__optional_keys__:
        raise TypeError(f"unexpected argument {min(unknown)!r}: server options go into a Config")
    return {**options, "wait_for_server": True}


def adopt_limit(engine: Engine, attachment: Attachment, options: ClientOptions) -> None:
    """Use the server's `max_request_bytes` for the client, unless `options` has one."""
    limit = stored_settings(attachment.files).get("max_request_bytes")
    if limit and "max_request_bytes" not in options:
        engine._max_request_bytes = arguments.request_limit(limit)


class Database(Client):
    """A `Client` that keeps its directory's server running; made by `pykvd.open`."""

    def __init__(
        self, attachment: Attachment, *, cache_bytes: int = arguments.CACHE_BYTES, **options: Any
    ) -> None:
        super().__init__([attachment.endpoint], proxy="never", **options)
        self._attachment = attachment
        self._read_cache = attachment.cache = ReadCache(cache_bytes)
        self._engine.on_owned = attachment.owned_locks.add
        self._runner.dial = lambda _: _Transport(attachment)

    def _place(self) -> str:
        return repr(self._attachment.files.directory)

    def close(self) -> None:
        """Close the client. The server stops a few seconds after its last client has closed."""
        super().close()

    def _close_now(self) -> None:
        try:
            super()._close_now()
        finally:
            self._attachment.close()

    def wait_stopped(self, timeout: Duration = START_TIMEOUT_S) -> None:
        """Close the client, and wait until the server has stopped, which it does once unused.

        Raises TimeoutError after `timeout` seconds. Raises `pykvd.backup.ArchiveError` if the
        archive at `backup_to` may lack the last changes.
        """
        self.close()
        self._attachment.wait_stopped(timeout)
        self._attachment.check_archived()

    if not TYPE_CHECKING:

        def __aenter__(self, *_):
            self.close()
            raise TypeError("for asyncio, use `async with pykvd.open_async(path)`")

        __aexit__ = __aenter__


class _Transport(BlockingTransport):
    """The blocking transport to a directory's daemon, which restarts the daemon if needed."""

    def __init__(self, attachment: Attachment) -> None:
        super().__init__(Endpoint.parse(attachment.endpoint))
        self._attachment = attachment

    def reconnect(self) -> None:
        """Keep the connection instead of reconnecting: a new one would reach the same server."""

    def _connect(self, deadline: float) -> Connection:
        self._attachment.ensure(deadline)
        return super()._connect(deadline)
