"""Services that are imported at their first call, to keep the start short."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from pykvd.common.etcd import methods

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.api.v3.election import ElectionService
    from pykvd.net.transport import StreamHandler, UnaryHandler

P = ParamSpec("P")
R = TypeVar("R")

LOCK = (methods.LOCK, methods.LOCK_UNLOCK)
ELECTION = (
    methods.ELECTION_CAMPAIGN,
    methods.ELECTION_PROCLAIM,
    methods.ELECTION_LEADER,
    methods.ELECTION_RESIGN,
)
OBSERVE = methods.ELECTION_OBSERVE
HEALTH = (methods.HEALTH_CHECK, methods.HEALTH_LIST)
HEALTH_WATCH = methods.HEALTH_WATCH
REFLECTION = (
    methods.REFLECTION,
    methods.REFLECTION_V1ALPHA,
)


def lazy_handlers(
    load: Callable[[], Mapping[str, Callable[P, R]]], *paths: str
) -> dict[str, Callable[P, R]]:
    """Return placeholder handlers for `paths`, which run `load` at the first call of any."""
    loaded = cache(load)

    def handler(path: str) -> Callable[P, R]:
        def handle(*args: P.args, **kwargs: P.kwargs) -> R:
            return loaded()[path](*args, **kwargs)

        return handle

    return {path: handler(path) for path in paths}


def add_concurrency_services(
    unary: dict[str, UnaryHandler], streams: dict[str, StreamHandler]
) -> None:
    """Add the handlers of the Lock and Election services to the server's tables of handlers.

    These services call other handlers in the same tables.
    """

    @cache
    def election() -> ElectionService:
        from pykvd.api.v3.election import ElectionService  # noqa: PLC0415

        return ElectionService(unary, streams)

    def lock() -> Mapping[str, UnaryHandler]:
        from pykvd.api.v3.lock import LockService  # noqa: PLC0415

        return LockService(unary, streams).unary()

    unary |= lazy_handlers(lock, *LOCK) | lazy_handlers(lambda: election().unary(), *ELECTION)
    streams |= lazy_handlers(lambda: election().streams(), OBSERVE)
