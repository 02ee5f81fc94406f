"""Chooses the transports of a `Client`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.inputs import settings

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.transport import Transport
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.proxy import Router
    from pykvd.client.wire.tls import TLS


def is_single(transport: Transport | Callable[..., Transport] | None) -> bool:
    """Whether the client's `transport` carries all calls, so that its endpoints do not count."""
    return transport is not None and not callable(transport)


def dial(
    transport: Transport | Callable[..., Transport] | None,
    tls: TLS | None,
    times: Times | None,
    router: Router,
    endpoint: str,
) -> Transport:
    """The transport to an endpoint, given the client's arguments."""
    settings.refuse_plain_text(endpoint, tls)
    if callable(transport):
        return transport(*settings.locate(endpoint, tls), times)
    if transport is not None:
        return transport
    return router.transport(*settings.locate(endpoint, tls), times)
