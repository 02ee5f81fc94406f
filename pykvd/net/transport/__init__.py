"""gRPC over HTTP/2: the server, and the modules that clients share with it.

`Server` listens; services are written against `service` (handlers, `Call`, `Stream`, `RpcError`,
`Code`). Below them `connection` is an HTTP/2 connection without I/O, `driver` its asyncio side.
See `limits` for every bound.

Importing this package imports none of its modules, so that clients, which need frames and headers
only, do not load the server; each name is loaded when it is first used.
"""

from typing import TYPE_CHECKING

from pykvd.common.lazy import loader

if TYPE_CHECKING:
    from pykvd.common.status import Code, RpcError
    from pykvd.net.transport.async_streams import AsyncStream, async_stream
    from pykvd.net.transport.grpc import frame_message
    from pykvd.net.transport.limits import Limits
    from pykvd.net.transport.server import Server
    from pykvd.net.transport.service import (
        Call,
        Http,
        Stream,
        StreamHandler,
        StreamReceiver,
        UnaryHandler,
    )
    from pykvd.net.transport.statistics import Statistics

__all__ = [
    "AsyncStream",
    "Call",
    "Code",
    "Http",
    "Limits",
    "RpcError",
    "Server",
    "Statistics",
    "Stream",
    "StreamHandler",
    "StreamReceiver",
    "UnaryHandler",
    "async_stream",
    "frame_message",
]

_HOMES = {
    "pykvd.common.status": "Code RpcError",
    "pykvd.net.transport.async_streams": "AsyncStream async_stream",
    "pykvd.net.transport.grpc": "frame_message",
    "pykvd.net.transport.limits": "Limits",
    "pykvd.net.transport.server": "Server",
    "pykvd.net.transport.service": "Call Http Stream StreamHandler StreamReceiver UnaryHandler",
    "pykvd.net.transport.statistics": "Statistics",
}

if not TYPE_CHECKING:
    __getattr__ = loader(__name__, _HOMES)
