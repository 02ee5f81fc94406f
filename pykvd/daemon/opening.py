"""Implements `pykvd.open`, which imports the client while a new server imports its modules."""

from __future__ import annotations

import os
import threading
from functools import cache
from typing import TYPE_CHECKING, Unpack

from pykvd.client.inputs import arguments
from pykvd.daemon.attachment import START_TIMEOUT_S, Attachment

if TYPE_CHECKING:
    from pykvd.common.clocks import Duration
    from pykvd.config import Config
    from pykvd.daemon.database import ClientOptions, Database

# A fork waits until another thread has imported the client. Otherwise the child would inherit the
# locks of half-imported modules, and its own `open` would wait for them for ever.
_importing = threading.RLock()
os.register_at_fork(
    before=_importing.acquire, after_in_parent=_importing.release, after_in_child=_importing.release
)


def open(  # noqa: A001 - as in shelve and dbm
    path: str | os.PathLike[str],
    config: Config | None = None,
    *,
    start_timeout: Duration = START_TIMEOUT_S,
    cache_bytes: int = arguments.CACHE_BYTES,
    **options: Unpack[ClientOptions],
) -> Database:
    """A client of the store in a directory, which any number of processes may open at once.

    The first caller starts the server as a process of its own. When this returns, calls work.

    Args:
        path: The data directory; it is created if it is missing. `~` is expanded.
        config: The server's options; by default those that the directory was last opened with.
            Other options, or a newer release, restart the server for all its users. Backups, TLS,
            required auth and kept history stay on unless `config` gives them another value.
        start_timeout: Seconds to wait until the server is ready.
        cache_bytes: The most memory for responses that `get` uses again; 0 for none.
        **options: `user`, `password`, `timeout`, `max_request_bytes` and `tracing`, as for
            `Client`.

    Raises:
        OpenError: the server cannot start, or its other users prevent a change of `config`.
        TimeoutError: it is not ready in time; the text says what it waits for.
        TypeError, ValueError: an argument cannot be used; the text names it.

    """
    attachment = Attachment.of(path, config)
    cache_bytes = arguments.integer("cache_bytes", cache_bytes)

    @cache
    def database() -> Database:
        with _importing:
            from pykvd.daemon.database import Database, client_options  # noqa: PLC0415

        return Database(attachment, cache_bytes=cache_bytes, **client_options(options))

    if options:
        database()  # a wrong option must not start a server
    attachment.open(arguments.seconds("start_timeout", start_timeout), prepare=database)
    from pykvd.daemon.database import adopt_limit  # noqa: PLC0415

    adopt_limit(database()._engine, attachment, options)
    return database()
