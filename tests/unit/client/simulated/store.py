"""Keys, transactions, leases and their history, as far as the client's recipes need them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pykvd.client import errors
from pykvd.client.transport import CallError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import Event, KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable

_FIELDS = {
    rpc.Compare.VERSION: "version",
    rpc.Compare.CREATE: "create_revision",
    rpc.Compare.MOD: "mod_revision",
    rpc.Compare.VALUE: "value",
    rpc.Compare.LEASE: "lease",
}
_SORTS = {
    rpc.RangeRequest.KEY: "key",
    rpc.RangeRequest.VERSION: "version",
    rpc.RangeRequest.CREATE: "create_revision",
    rpc.RangeRequest.MOD: "mod_revision",
    rpc.RangeRequest.VALUE: "value",
}


def refusal(kind: type[errors.EtcdError]) -> CallError:
    """The answer that the client reads as this error."""
    return CallError(kind.default_code, kind.text)


def within(key: bytes, first: bytes, end: bytes) -> bool:
    """Whether a key is in the range of a request."""
    return key == first if not end else first <= key and (end == b"\0" or key < end)


class Store:
    """The state that all members agree on. Every method is one request, applied at once."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.revision = 1
        self.live: dict[bytes, KeyValue] = {}
        self.history: list[Event] = []
        self.leases: dict[int, tuple[int, float]] = {}
        """Time to live and time of expiry, by id."""
        self.changed: list[Callable[[], object]] = []
        """Called after each change."""

    def call(self, request: Any) -> Any:
        """The answer; raises CallError."""
        self.expire()
        handlers: dict[type, Callable[[Any], Any]] = {
            rpc.MemberListRequest: lambda _: rpc.MemberListResponse(),
            rpc.RangeRequest: self._range,
            rpc.PutRequest: lambda put: (
                self._write([rpc.RequestOp(request_put=put)])[0].response_put
            ),
            rpc.DeleteRangeRequest: lambda delete: (
                self._write([rpc.RequestOp(request_delete_range=delete)])[0].response_delete_range
            ),
            rpc.TxnRequest: self._txn,
            rpc.LeaseGrantRequest: self._grant,
            rpc.LeaseRevokeRequest: self._revoke,
            rpc.LeaseTimeToLiveRequest: self._time_to_live,
            rpc.LeaseLeasesRequest: lambda _: rpc.LeaseLeasesResponse(
                leases=[rpc.LeaseStatus(ID=number) for number in self.leases]
            ),
        }
        before = self.revision
        answer = handlers[type(request)](request)
        answer.header.revision = self.revision
        if self.revision != before:
            for tell in list(self.changed):
                tell()
        return answer

    def keys(self, prefix: bytes) -> list[bytes]:
        """The live keys with a prefix."""
        self.expire()
        return sorted(key for key in self.live if key.startswith(prefix))

    def renew(self, lease_id: int) -> int:
        """The new time to live; 0 for a lease that is gone."""
        self.expire()
        if lease_id not in self.leases:
            return 0
        ttl = self.leases[lease_id][0]
        self.leases[lease_id] = ttl, self.now() + ttl
        return ttl

    def expire(self) -> None:
        """End the leases whose time is over."""
        for number in [number for number, (_, end) in self.leases.items() if end <= self.now()]:
            self._end_lease(number)
            for tell in list(self.changed):
                tell()

    # Leases.

    def _grant(self, request: rpc.LeaseGrantRequest) -> rpc.LeaseGrantResponse:
        if request.ID in self.leases:
            raise refusal(errors.LeaseExists)
        self.leases[request.ID] = request.TTL, self.now() + request.TTL
        return rpc.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    def _revoke(self, request: rpc.LeaseRevokeRequest) -> rpc.LeaseRevokeResponse:
        if request.ID not in self.leases:
            raise refusal(errors.LeaseNotFound)
        self._end_lease(request.ID)
        return rpc.LeaseRevokeResponse()

    def _time_to_live(self, request: rpc.LeaseTimeToLiveRequest) -> rpc.LeaseTimeToLiveResponse:
        ttl, end = self.leases.get(request.ID, (0, self.now() - 1))
        keys = [key for key, kv in self.live.items() if kv.lease == request.ID]
        left = int(end - self.now())
        return rpc.LeaseTimeToLiveResponse(ID=request.ID, TTL=left, grantedTTL=ttl, keys=keys)

    def _end_lease(self, number: int) -> None:
        del self.leases[number]
        keys = [key for key, kv in self.live.items() if kv.lease == number]
        if keys:
            self.revision += 1
            for key in keys:
                self._delete(key)

    # Keys.

    def _range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        found = [
            kv
            for key, kv in sorted(self.live.items())
            if within(key, request.key, request.range_end)
            and kv.create_revision <= (request.max_create_revision or kv.create_revision)
        ]
        if request.sort_order or request.sort_target:
            field = _SORTS[request.sort_target]
            descending = request.sort_order == rpc.RangeRequest.DESCEND
            found.sort(key=lambda kv: getattr(kv, field), reverse=descending)
        count, kept = len(found), found[: request.limit or None]
        return rpc.RangeResponse(kvs=kept, count=count, more=len(kept) < count)

    def _txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        holds = all(self._holds(compare) for compare in request.compare)
        responses = self._write(request.success if holds else request.failure)
        return rpc.TxnResponse(succeeded=holds, responses=responses)

    def _holds(self, compare: rpc.Compare) -> bool:
        keys = [key for key in self.live if within(key, compare.key, compare.range_end)]
        if not keys and compare.range_end:
            return True
        if not keys and compare.target == rpc.Compare.VALUE:
            return False
        field = _FIELDS[compare.target]
        wanted = getattr(compare, field)
        for kv in [self.live[key] for key in keys] or [KeyValue()]:
            found = getattr(kv, field)
            if not {
                rpc.Compare.EQUAL: found == wanted,
                rpc.Compare.NOT_EQUAL: found != wanted,
                rpc.Compare.LESS: found < wanted,
                rpc.Compare.GREATER: found > wanted,
            }[compare.result]:
                return False
        return True

    def _write(self, operations: Any) -> list[rpc.ResponseOp]:
        """Carry operations out at one revision; all or, if a lease is missing, none."""
        for operation in operations:
            lease = operation.request_put.lease if operation.HasField("request_put") else 0
            if lease and lease not in self.leases:
                raise refusal(errors.LeaseNotFound)
        writes = False
        responses = []
        for operation in operations:
            if operation.HasField("request_range"):
                found = self._range(operation.request_range)
                responses.append(rpc.ResponseOp(response_range=found))
                continue
            deletion = operation.request_delete_range
            doomed = [key for key in self.live if within(key, deletion.key, deletion.range_end)]
            if operation.HasField("request_put") or doomed:
                self.revision += not writes
                writes = True
            if operation.HasField("request_put"):
                self._put(operation.request_put)
                responses.append(rpc.ResponseOp(response_put=rpc.PutResponse()))
            else:
                for key in doomed:
                    self._delete(key)
                deleted = rpc.DeleteRangeResponse(deleted=len(doomed))
                responses.append(rpc.ResponseOp(response_delete_range=deleted))
        return responses

    def _put(self, put: rpc.PutRequest) -> None:
        before = self.live.get(put.key)
        kv = KeyValue(
            key=put.key,
            value=put.value,
            lease=put.lease,
            create_revision=before.create_revision if before is not None else self.revision,
            mod_revision=self.revision,
            version=before.version + 1 if before is not None else 1,
        )
        self.live[put.key] = kv
        self.history.append(Event(type=Event.PUT, kv=kv))

    def _delete(self, key: bytes) -> None:
        del self.live[key]
        gone = KeyValue(key=key, mod_revision=self.revision)
        self.history.append(Event(type=Event.DELETE, kv=gone))
