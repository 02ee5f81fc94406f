"""Chooses the transports of a `Client`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from pykvd.client import settings
from pykvd.client.log import logger
from pykvd.client.wire.proxy import proxy_for

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.transport import Transport
    from pykvd.client.wire.endpoint import Endpoint
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.tls import TLS


def is_single(transport: Transport | Callable[..., Transport] | None) -> bool:
    """Whether the client's `transport` carries all calls, so that its endpoints do not count."""
    return transport is not None and not callable(transport)


def dial(
    transport: Transport | Callable[..., Transport] | None,
    tls: TLS | None,
    times: Times | None,
    endpoint: str,
) -> Transport:
    """The transport to an endpoint, given the client's arguments."""
    if callable(transport):
        return transport(*settings.locate(endpoint, tls), times)
    if transport is not None:
        return transport
    return _default_transport(*settings.locate(endpoint, tls), times)


def _default_transport(endpoint: Endpoint, tls: TLS | None, times: Times | None) -> Transport:
    """Our own HTTP/2, or grpcio where `HTTPS_PROXY` applies; raises ValueError."""
    if proxy := proxy_for(endpoint, os.environ):
        try:
            from pykvd.client.wire.grpcio import GrpcioTransport  # noqa: PLC0415 - slow to import

            return GrpcioTransport(endpoint, tls, times, proxy)
        except ImportError:  # pykvd-client does not require it
            logger().warning("not using HTTPS_PROXY for %s: that needs grpcio", endpoint.text)
        except ValueError as error:
            advice = f"name {endpoint.host} in NO_PROXY to avoid the proxy"
            raise ValueError(f"{error}; {advice}") from None
    from pykvd.client.wire.blocking import BlockingTransport  # noqa: PLC0415 - in-process

    return BlockingTransport(endpoint, tls, times)
