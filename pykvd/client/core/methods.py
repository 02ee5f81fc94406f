"""The calls that the client makes, some under shorter names, and which of them it retries.

The client also retries writes that do nothing the second time, or whose outcome it can find out
afterwards.
"""

from __future__ import annotations

from pykvd.common.etcd import methods as api
from pykvd.common.etcd.methods import Method, Req, Resp

__all__ = ["Method", "Req", "Resp"]

RANGE = api.RANGE
PUT = api.PUT
DELETE = api.DELETE_RANGE
TXN = api.TXN
REPEATABLE_TXN = TXN.repeated(changes=False)
"""A transaction that only reads."""
GUARDED_TXN = TXN.repeated()
"""A transaction whose conditions fail once it has been applied."""
COMPACT = api.COMPACT

WATCH = api.WATCH

GRANT = api.LEASE_GRANT.repeated()
"""LeaseGrant with an id that the client chooses anew for each attempt."""
GRANT_ID = api.LEASE_GRANT
"""LeaseGrant with the caller's id. It is not retried, as a retry would find the first lease."""
REVOKE = api.LEASE_REVOKE.repeated()
KEEP_ALIVE = api.LEASE_KEEP_ALIVE.repeated()
TIME_TO_LIVE = api.LEASE_TIME_TO_LIVE
LEASES = api.LEASE_LEASES

MEMBER_LIST = api.MEMBER_LIST
MEMBER_ADD = api.MEMBER_ADD
MEMBER_REMOVE = api.MEMBER_REMOVE
MEMBER_UPDATE = api.MEMBER_UPDATE
MEMBER_PROMOTE = api.MEMBER_PROMOTE

ALARM = api.ALARM.repeated()
ALARMS = api.ALARM.repeated(changes=False)
"""Alarm with the action GET, which only reads."""
STATUS = api.STATUS
DEFRAGMENT = api.DEFRAGMENT
HASH = api.HASH
HASH_KV = api.HASH_KV
SNAPSHOT = api.SNAPSHOT.repeated(changes=False)
MOVE_LEADER = api.MOVE_LEADER.repeated()

QUOTA_SET = api.QUOTA_SET
QUOTA_DELETE = api.QUOTA_DELETE
QUOTA_LIST = api.QUOTA_LIST

AUTHENTICATE = api.AUTHENTICATE
AUTH_ENABLE = api.AUTH_ENABLE
AUTH_DISABLE = api.AUTH_DISABLE
AUTH_STATUS = api.AUTH_STATUS
USER_ADD = api.USER_ADD
USER_GET = api.USER_GET
USER_LIST = api.USER_LIST
USER_DELETE = api.USER_DELETE
USER_CHANGE_PASSWORD = api.USER_CHANGE_PASSWORD
USER_GRANT_ROLE = api.USER_GRANT_ROLE
USER_REVOKE_ROLE = api.USER_REVOKE_ROLE
ROLE_ADD = api.ROLE_ADD
ROLE_GET = api.ROLE_GET
ROLE_LIST = api.ROLE_LIST
ROLE_DELETE = api.ROLE_DELETE
ROLE_GRANT = api.ROLE_GRANT_PERMISSION
ROLE_REVOKE = api.ROLE_REVOKE_PERMISSION
