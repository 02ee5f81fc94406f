"""`pykvd.open` and its client."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypedDict, Unpack

from pykvd.client import Client
from pykvd.client.inputs import arguments
from pykvd.client.services.read_cache import TOTAL_BYTES
from pykvd.client.wire.blocking import BlockingTransport
from pykvd.client.wire.endpoint import Endpoint
from pykvd.daemon.attachment import START_TIMEOUT_S, Attachment
from pykvd.daemon.protocol import stored_settings

if TYPE_CHECKING:
    import os

    from pykvd.client.core.engine import Engine
    from pykvd.client.wire.shared import Connection
    from pykvd.common.clocks import Duration
    from pykvd.config import Config


class ClientOptions(TypedDict, total=False):
    """`user`, `password`, `timeout`, `max_request_bytes` and `tracing` are as for `Client`."""

    user: str | None
    password: str | None
    timeout: Duration
    max_request_bytes: int
    tracing: bool


def client_options(options: ClientOptions) -> dict[str, Any]:
    """The client's arguments; raises TypeError for an unknown one."""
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

    def __init__(self, attachment: Attachment, **options: Any) -> None:
        super().__init__([attachment.endpoint], proxy="never", **options)
        self._attachment = attachment
        self._read_cache = attachment.cache
        self._engine.on_owned = attachment.owned_locks.add
        self._runner.dial = lambda _: _Transport(attachment)

    def _place(self) -> str:
        return repr(self._attachment.files.directory)

    def close(self) -> None:
        """Close the client. The server stops a few seconds after its last user has."""
        super().close()

    def _close_now(self) -> None:
        try:
            super()._close_now()
        finally:
            self._attachment.close()

    def wait_stopped(self, timeout: Duration = START_TIMEOUT_S) -> None:
        """Close the client and wait for the server, which then stops as soon as it has no user.

        Raises TimeoutError after `timeout` seconds. Gives a RuntimeWarning if the archive at
        `backup_to` may lack the last changes.
        """
        self.close()
        self._attachment.wait_stopped(timeout)
        self._attachment.warn_of_unarchived()

    if not TYPE_CHECKING:

        def __aenter__(self, *_):
            self.close()
            raise TypeError("for asyncio, use `async with pykvd.open_async(path)`")

        __aexit__ = __aenter__


class _Transport(BlockingTransport):
    def __init__(self, attachment: Attachment) -> None:
        super().__init__(Endpoint.parse(attachment.endpoint))
        self._attachment = attachment

    def reconnect(self) -> None:
        """Keep the connection: a new one would reach the same server."""

    def _connect(self, deadline: float) -> Connection:
        self._attachment.ensure(deadline)
        return super()._connect(deadline)


def open(  # noqa: A001 - as in shelve and dbm
    path: str | os.PathLike[str],
    config: Config | None = None,
    *,
    start_timeout: Duration = START_TIMEOUT_S,
    cache_bytes: int = TOTAL_BYTES,
    **options: Unpack[ClientOptions],
) -> Database:
    """A client of the store in a directory, which any number of processes may open at once.

    The first caller starts the server as a process of its own. When this returns, calls work.

    Args:
        path: The data directory; it is created if it is missing. `~` is expanded.
        config: The server's options; by default those that the directory was last opened with.
            Other options, or a newer release, restart the server for all its users.
        start_timeout: Seconds to wait until the server is ready.
        cache_bytes: The most memory for answers that `get` uses again; 0 for none.
        **options: `user`, `password`, `timeout`, `max_request_bytes` and `tracing`, as for
            `Client`.

    Raises:
        OpenError: the server cannot start, or its other users prevent a change of `config`.
        TimeoutError: it is not ready in time; the text says what it waits for.
        TypeError, ValueError: an argument cannot be used; the text names it.

    """
    attachment = Attachment.of(path, config)
    attachment.cache.limit = arguments.integer("cache_bytes", cache_bytes)
    database = Database(attachment, **client_options(options))
    attachment.open(arguments.seconds("start_timeout", start_timeout))
    adopt_limit(database._engine, attachment, options)
    return database
