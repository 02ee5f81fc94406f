"""Whether auth of the v2 API is on, which protects nothing without auth of the v3 API.

The v2 API keeps its keys, its users and that switch in v3 keys, which only v3 auth guards.
"""

from contextlib import suppress

from pykvd.store.auth.store import AuthStore
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.store import Store

#: The key in which the v2 API records, as JSON, whether its auth is on.
V2_ENABLED = b"/_etcd/v2/auth/enabled"
V2_UNPROTECTED = (
    "v2 auth is on and v3 auth is off, so any v3 client can read and change the v2 keys and users: "
    "give your v3 clients users, and run `pykvctl auth init`"
)


def is_v2_auth_on(store: Store) -> bool:
    """Whether v2 auth is on, also if this member does not serve v2. Raises CorruptStoreError."""
    framed = store.get(V2_ENABLED)
    return framed is not None and parse(framed).value == b"true"


def is_v2_unprotected(store: Store, auth: AuthStore) -> bool:
    """Whether only v2 auth is on, as releases up to 0.16.0 allowed; False if that is unreadable."""
    with suppress(CorruptStoreError):
        return not auth.enabled and is_v2_auth_on(store)
    return False
