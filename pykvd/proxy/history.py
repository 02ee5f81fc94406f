"""Lets pykvd's own methods for names, history and quotas work inside a proxy's namespace."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.api.v3.decode import decode
from pykvd.common.etcd import methods
from pykvd.common.etcd.methods import QUOTA_LIST
from pykvd.pb import pykvd_pb2 as pb

if TYPE_CHECKING:
    from pykvd.client.core.namespace import Namespace
    from pykvd.client.transport import Metadata
    from pykvd.proxy.upstream import Answer, Upstream


class EventHistory:
    """Forwards pykvd's calls for key names, history and quotas within the proxy's namespace."""

    def __init__(self, upstream: Upstream, namespace: Namespace) -> None:
        self._upstream = upstream
        self._namespace = namespace

    def unary(self) -> dict[str, Answer]:
        """The handlers of these methods, by gRPC path."""
        return {
            methods.TREE_NAMES: self._names,
            methods.TIMELINE_HISTORY: self._history,
            methods.TIMELINE_DELETED: self._deleted,
            QUOTA_LIST.path: self._quotas,
        }

    async def _names(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        request = decode(pb.NamesRequest, payload)
        prefix = self._namespace.prefix
        request.prefix = prefix + request.prefix
        request.start = self._namespace.enter(request.start)
        answer = await self._upstream.unary(
            methods.TREE_NAMES, request.SerializeToString(), deadline, metadata
        )
        response = pb.NamesResponse.FromString(answer)
        for name in response.names:
            name.path = name.path.removeprefix(prefix)
        response.next = response.next.removeprefix(prefix)
        return response.SerializeToString()

    async def _history(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        request = decode(pb.HistoryRequest, payload)
        request.key = self._namespace.enter(request.key)
        return await self._upstream.unary(
            methods.TIMELINE_HISTORY, request.SerializeToString(), deadline, metadata
        )

    async def _deleted(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        request = decode(pb.DeletedRequest, payload)
        self._namespace.enter_range(request)
        payload = request.SerializeToString()
        answer = await self._upstream.unary(methods.TIMELINE_DELETED, payload, deadline, metadata)
        response = pb.DeletedResponse.FromString(answer)
        self._namespace.leave(response.keys)
        response.next = response.next.removeprefix(self._namespace.prefix)
        return response.SerializeToString()

    async def _quotas(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        answer = await self._upstream.unary(QUOTA_LIST.path, payload, deadline, metadata)
        found = QUOTA_LIST.response.FromString(answer)
        prefix = self._namespace.prefix
        inside = [each for each in found.quotas if each.prefix.startswith(prefix)]
        for quota in inside:
            quota.prefix = quota.prefix.removeprefix(prefix)
        return QUOTA_LIST.response(header=found.header, quotas=inside).SerializeToString()
