"""Services that are imported at their first call, to keep the start short."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from pykvd.common.etcd import methods

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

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
    """Handlers of `paths`; the first call of any of them runs `load` to get the real ones."""
    loaded = cache(load)

    def handler(path: str) -> Callable[P, R]:
        def handle(*args: P.args, **kwargs: P.kwargs) -> R:
            return loaded()[path](*args, **kwargs)

        return handle

    return {path: handler(path) for path in paths}
