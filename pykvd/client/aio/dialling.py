"""Chooses the transports of an `AsyncClient`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client.inputs import settings
from pykvd.client.wire.asynchronous import AsyncioTransport

if TYPE_CHECKING:
    from pykvd.client.transport import AsyncTransport
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.tls import TLS


def is_single(transport: AsyncTransport | None) -> bool:
    """Whether the program has passed its own `transport`, which then replaces all endpoints."""
    return bool(transport)


def dial(
    transport: AsyncTransport | None, tls: TLS | None, times: Times | None, endpoint: str
) -> AsyncTransport:
    """The transport to an endpoint, given the client's arguments."""
    settings.refuse_plain_text(endpoint, tls)
    return transport or AsyncioTransport(*settings.locate(endpoint, tls), times)
