"""Asks what the client's user may do, which leaves no denial in the audit log as trying would."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.services import calls
from pykvd.client.services.cancellation import bounded
from pykvd.common.etcd.keyrange import FROM_KEY

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan


def may_read(engine: Engine, key: bytes, deadline: float | None) -> Plan[bool]:
    """False only if the servers certainly refuse the user to read a key; raises Unavailable."""
    key = engine.namespace.enter(key) if engine.namespace else key
    user, timeout = engine.user(), bounded(engine, deadline)
    try:
        if not (user and (yield from calls.auth_status(engine, timeout)).enabled):
            return True
        for role in (yield from calls.user_roles(engine, user, bounded(engine, deadline))):
            granted = yield from calls.permissions(engine, role, bounded(engine, deadline))
            for kind, first, end in granted:
                if kind != "write" and first <= key and (key < end or end == FROM_KEY):
                    return True
    except errors.Unavailable:
        raise
    except errors.EtcdError:  # such as Unimplemented
        return True
    return False
