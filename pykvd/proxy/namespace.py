"""Says which gRPC methods may pass a proxy that confines its clients to a namespace."""

from __future__ import annotations

from typing import Final

from pykvd.api.v3.lazy import HEALTH, HEALTH_WATCH
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, RpcError

#: Methods that neither show nor change keys, and so pass a namespace unchanged. A method that is
#: not here, and that the proxy does not translate, is refused.
WITHOUT_KEYS: Final = frozenset(
    {
        methods.LEASE_GRANT.path,
        methods.STATUS.path,
        methods.AUTHENTICATE.path,
        methods.AUTH_STATUS.path,
        methods.TIMELINE_REVISION_AT,
        methods.TIMELINE_TIMES,
        methods.OVERVIEW_MEMBERS,
        methods.OVERVIEW_RECENT,
        methods.OVERVIEW_LOG,
        *HEALTH,
        HEALTH_WATCH,
    }
)


def outside(what: str) -> RpcError:
    """The error for a request that would reach beyond the namespace."""
    text = f"grpc-proxy: {what} reaches outside the namespace; send it to a member"
    return RpcError(Code.PERMISSION_DENIED, text)
