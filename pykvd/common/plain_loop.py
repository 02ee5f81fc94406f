"""asyncio's own event loop, for servers that cannot use uvloop, without its reference cycles.

Each transport keeps bound methods of itself, so a closed one would wait for a full collection.
"""

import asyncio
from asyncio import selector_events
from typing import Any

_SocketTransport: Any = vars(selector_events)["_SelectorSocketTransport"]


# The base class is private to asyncio, so mypy knows it only as Any.
class _Transport(_SocketTransport):  # type: ignore[misc]
    def _call_connection_lost(self, exc: Exception | None) -> None:
        super()._call_connection_lost(exc)
        self._read_ready_cb = self._write_ready = None


class PlainLoop(asyncio.SelectorEventLoop):
    """An asyncio loop that frees a connection's transport as soon as it is closed."""

    def _make_socket_transport(self, *arguments: Any, **options: Any) -> _Transport:
        return _Transport(self, *arguments, **options)
