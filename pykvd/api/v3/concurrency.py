"""Adds locks and elections on top of the handlers of a server or a proxy."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from pykvd.api.v3.lazy import ELECTION, LOCK, OBSERVE, lazy_handlers

if TYPE_CHECKING:
    from collections.abc import Mapping

    from pykvd.api.v3.election import ElectionService
    from pykvd.net.transport import StreamHandler, UnaryHandler


def add_concurrency_services(
    unary: dict[str, UnaryHandler], streams: dict[str, StreamHandler]
) -> None:
    """Add the Lock and Election services, which call other handlers in the same tables."""

    @cache
    def election() -> ElectionService:
        from pykvd.api.v3.election import ElectionService  # noqa: PLC0415

        return ElectionService(unary, streams)

    def lock() -> Mapping[str, UnaryHandler]:
        from pykvd.api.v3.lock import LockService  # noqa: PLC0415

        return LockService(unary, streams).unary()

    unary |= lazy_handlers(lock, *LOCK) | lazy_handlers(lambda: election().unary(), *ELECTION)
    streams |= lazy_handlers(lambda: election().streams(), OBSERVE)
