"""Finds the namespaces that may hold a queue's old helper keys and that the user may access.

Releases up to 0.15.0 stored the jobs of the queue NAME under `NAME/`, and their claims, delays,
counters of attempts and dead letters in *helper keys*. Where those lie depends on the *namespace*
of the client that wrote them: the prefix that it added to all keys, which may be a leading part of
the queue's name as seen from outside. A *full key* includes the present client's namespace.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.queues.adoption.cache import known_of
from pykvd.client.queues.adoption.keys import full_prefix, helper_prefix
from pykvd.client.services import calls
from pykvd.client.services.cancellation import bounded
from pykvd.client.services.recipe_keys import bookkeeping_prefixes
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.common.etcd.queue_keys import CLAIMS

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.queues.queue import Queue

NAMESPACES_MAX: Final = 9
"""The most namespaces, besides the client's, that are searched for helper keys; shortest first."""
PERMISSIONS_S: Final = 60.0
"""Seconds until the user's permissions are looked up again."""


def allowed_namespaces(
    queue: Queue, *, writes: bool, deadline: float | None = None
) -> Plan[list[bytes] | None]:
    """Return the possible namespaces of the queue's helper keys that the user may access.

    Returns None if the user may not access `NAME/` itself. With `writes`, access includes writing.
    """
    engine = queue.engine
    known = known_of(queue).namespaces
    if writes not in known or engine.clock() >= known[writes][1]:
        whole = full_prefix(queue)
        is_allowed = yield from _permissions(engine, deadline, writes=writes)
        starts = [each.partition(CLAIMS)[0] for each in bookkeeping_prefixes(whole)[::2]]
        possible = dict.fromkeys([prefix_of(engine), *starts[:NAMESPACES_MAX]])
        allowed = [
            each
            for each in possible
            if len(each) < len(whole) - 1 and is_allowed(helper_prefix(queue, each, CLAIMS))
        ]
        known[writes] = allowed if is_allowed(whole) else None, engine.clock() + PERMISSIONS_S
    return known[writes][0]


def _permissions(
    engine: Engine, deadline: float | None, *, writes: bool
) -> Plan[Callable[[bytes], bool]]:
    """Return a function that is False for a full key if the user's roles certainly forbid it.

    The roles are read because simply trying a forbidden key would leave a denial in the server's
    audit log.
    """
    user = engine.user()
    granted = []
    try:
        if not (user and (yield from calls.auth_status(engine, bounded(engine, deadline))).enabled):
            return lambda _: True
        for role in (yield from calls.user_roles(engine, user, bounded(engine, deadline))):
            if role == "root":
                return lambda _: True
            granted += yield from calls.permissions(engine, role, bounded(engine, deadline))
    except errors.Unavailable:
        raise
    except errors.EtcdError:  # such as Unimplemented
        return lambda _: True

    def is_allowed(key: bytes) -> bool:
        kinds = {
            kind for kind, first, end in granted if first <= key and (key < end or end == FROM_KEY)
        }
        return "readwrite" in kinds or ("read" in kinds and ("write" in kinds or not writes))

    return is_allowed
