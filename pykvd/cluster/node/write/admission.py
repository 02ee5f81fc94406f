"""Decides which requests may go into the log."""

from typing import Final

from pykvd.cluster.node.observation.audit import check_log
from pykvd.common.etcd.errors import Failure
from pykvd.store.auth.identity import Identity
from pykvd.store.mvcc.backend.backend import Backend

#: Most bytes of changes that are only in the log yet; beyond it requests are refused.
UNCOMMITTED_BYTES_MAX: Final = 256 << 20
#: Above this, proposals are slowed down, so that it seldom comes to that.
UNCOMMITTED_BYTES_SLOW = UNCOMMITTED_BYTES_MAX // 2
#: Bytes beside the request that etcd counts against --max-request-bytes.
ENVELOPE_BYTES: Final = 18
#: Bytes that etcd counts for the caller's identity, beside the name.
SIGNATURE_BYTES: Final = 4


class Admission:
    """Limits the size of a request (`max_request_bytes`) and the bytes not yet in the store."""

    def __init__(self, max_request_bytes: int, backend: Backend, *, audited: bool = False) -> None:
        self._audited = audited
        self.largest = max_request_bytes
        self._most = max_request_bytes - ENVELOPE_BYTES
        self._backend = backend

    @property
    def store_lags(self) -> bool:
        """Whether so much is not in the store yet that proposals should slow down."""
        return self._backend.uncommitted_bytes > UNCOMMITTED_BYTES_SLOW

    def check_size(self, payload: bytes, caller: Identity | None = None) -> None:
        """Raise if a request is too large for the log, or the store or the audit log lags."""
        size = len(payload)
        if caller is not None:
            size += len(caller.user) + SIGNATURE_BYTES
        if size > self._most:
            raise Failure.REQUEST_TOO_LARGE.error()
        if self._backend.uncommitted_bytes > UNCOMMITTED_BYTES_MAX:
            raise Failure.TOO_MANY_REQUESTS.error()
        if self._audited:
            check_log()
