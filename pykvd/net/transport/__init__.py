"""gRPC over HTTP/2: the server, and the modules that clients share with it.

`Server` listens; services are written against `service` (handlers, `Call`, `Stream`, `RpcError`,
`Code`). Below them `connection` is an HTTP/2 connection without I/O, `driver` its asyncio side.
See `limits` for every bound.

Importing this package imports nothing else, so that clients, which need frames and headers only,
do not load the server; each name is loaded when it is first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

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
    "AsyncStream": "pykvd.net.transport.async_streams",
    "Call": "pykvd.net.transport.service",
    "Code": "pykvd.common.status",
    "Http": "pykvd.net.transport.service",
    "Limits": "pykvd.net.transport.limits",
    "RpcError": "pykvd.common.status",
    "Server": "pykvd.net.transport.server",
    "Statistics": "pykvd.net.transport.statistics",
    "Stream": "pykvd.net.transport.service",
    "StreamHandler": "pykvd.net.transport.service",
    "StreamReceiver": "pykvd.net.transport.service",
    "UnaryHandler": "pykvd.net.transport.service",
    "async_stream": "pykvd.net.transport.async_streams",
    "frame_message": "pykvd.net.transport.grpc",
}


def _load(name: str) -> object:
    from pykvd.common.lazy import load  # noqa: PLC0415 - as cheap as can be

    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = load(_HOMES[name], name)
    globals()[name] = value
    return value


# Hide `__getattr__` from type checkers, which would otherwise accept any name in this module.
if not TYPE_CHECKING:
    __getattr__ = _load


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
