"""Converts arguments of the KV calls and of watches to messages, and checks them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from pykvd.client.inputs import arguments
from pykvd.common.etcd.keyrange import FROM_KEY, prefix_end
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from pykvd.client.inputs.arguments import Data, HasId
    from pykvd.common.clocks import Duration

_TTL_OFFSET: Final = -(1 << 62)

SortBy = Literal["key", "version", "create_revision", "mod_revision", "value"]
Skip = Literal["put", "delete"]

_TARGETS: Final = {
    "key": rpc.RangeRequest.KEY,
    "version": rpc.RangeRequest.VERSION,
    "create_revision": rpc.RangeRequest.CREATE,
    "mod_revision": rpc.RangeRequest.MOD,
    "value": rpc.RangeRequest.VALUE,
}
_FILTERS: Final = {
    "put": rpc.WatchCreateRequest.NOPUT,
    "delete": rpc.WatchCreateRequest.NODELETE,
}


def span(key: Data, end: Data | None, *, prefix: bool) -> tuple[bytes, bytes]:
    """Return `key` and `range_end` for one key, the keys from `key` to `end`, or a prefix.

    An empty `key` means the first key, an empty `end` the end of all keys.
    """
    if end is None and prefix is False:  # the usual case, without the checks below
        return arguments.key("key", key), b""
    first = arguments.data("key", key)
    if arguments.flag("prefix", prefix):
        if end is not None:
            raise ValueError("end: not together with prefix")
        return (first, prefix_end(first)) if first else (FROM_KEY, FROM_KEY)
    if end is None:
        return arguments.key("key", first), b""
    return first or FROM_KEY, arguments.data("end", end) or FROM_KEY


def key_request(key: Data, revision: int, *, serializable: bool) -> rpc.RangeRequest:
    """Build the Range request for one key, in a third of the time of `range_request`."""
    if type(revision) is int and not revision and serializable is False:
        return rpc.RangeRequest(key=arguments.key("key", key))
    return rpc.RangeRequest(
        key=arguments.key("key", key),
        revision=arguments.integer("revision", revision),
        serializable=arguments.flag("serializable", serializable),
    )


def range_request(
    key: Data,
    end: Data | None = None,
    *,
    prefix: bool = False,
    limit: int = 0,
    revision: int = 0,
    sort_by: SortBy | None = None,
    descending: bool = False,
    serializable: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
) -> rpc.RangeRequest:
    """Build a Range request; see `Client.range` for the arguments."""
    first, range_end = span(key, end, prefix=prefix)
    request = rpc.RangeRequest(
        key=first,
        range_end=range_end,
        limit=arguments.integer("limit", limit),
        revision=arguments.integer("revision", revision),
        serializable=arguments.flag("serializable", serializable),
        keys_only=arguments.flag("keys_only", keys_only),
        count_only=arguments.flag("count_only", count_only),
        min_mod_revision=arguments.integer("min_mod_revision", min_mod_revision),
        max_mod_revision=arguments.integer("max_mod_revision", max_mod_revision),
        min_create_revision=arguments.integer("min_create_revision", min_create_revision),
        max_create_revision=arguments.integer("max_create_revision", max_create_revision),
    )
    if arguments.flag("descending", descending) or sort_by is not None:
        by = "key" if sort_by is None else arguments.choice("sort_by", sort_by, _TARGETS)
        request.sort_target = _TARGETS[by]
        order = rpc.RangeRequest.DESCEND if descending else rpc.RangeRequest.ASCEND
        request.sort_order = order
    return request


def put_request(
    key: Data,
    value: Data,
    *,
    lease: HasId | int | None = None,
    ttl: Duration | None = None,
    prev_kv: bool = False,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> rpc.PutRequest:
    """Build a Put request; see `Client.put` for the arguments."""
    request = rpc.PutRequest(key=arguments.key("key", key), value=arguments.data("value", value))
    # Set only the fields that were given: setting one takes time even if it gets its default.
    if lease is not None:
        request.lease = arguments.lease(lease)
    if prev_kv is not False or ignore_value is not False or ignore_lease is not False:
        request.prev_kv = arguments.flag("prev_kv", prev_kv)
        request.ignore_value = arguments.flag("ignore_value", ignore_value)
        request.ignore_lease = arguments.flag("ignore_lease", ignore_lease)
    if ignore_value and request.value:
        raise ValueError("value: must be empty with ignore_value")
    if ignore_lease and request.lease:
        raise ValueError("lease: must not be given with ignore_lease")
    if ttl is not None:
        set_ttl(request, ttl)
    return request


def set_ttl(request: rpc.PutRequest, ttl: Duration) -> None:
    """Encode `ttl` in a put's lease field; `expiring.write` later swaps in a real lease.

    `ignore_lease` is set too, so that a server refuses the put if it is sent unchanged.
    """
    if request.lease or request.ignore_lease:
        raise ValueError("ttl: must not be given with lease or ignore_lease")
    request.lease = _TTL_OFFSET + arguments.ttl(ttl)
    request.ignore_lease = True


def ttl_of(request: rpc.PutRequest) -> int:
    """The seconds that `set_ttl` has given a put, or 0."""
    if request.ignore_lease and 0 < request.lease - _TTL_OFFSET <= arguments.MAX_TTL:
        return request.lease - _TTL_OFFSET
    return 0


def puts_of(request: object) -> Iterator[rpc.PutRequest]:
    """Yield a Put request itself, or the puts of a Txn in both branches and at all levels."""
    if isinstance(request, rpc.PutRequest):
        yield request
    elif isinstance(request, rpc.TxnRequest):
        for op in request.success[:] + request.failure[:]:
            kind = op.WhichOneof("request")
            if kind == "request_put":
                yield op.request_put
            elif kind == "request_txn":
                yield from puts_of(op.request_txn)


def applied_puts(request: object, response: object) -> Iterator[rpc.PutRequest]:
    """Yield the puts of a request that have run, according to the server's response."""
    if isinstance(request, rpc.PutRequest):
        yield request
    elif isinstance(request, rpc.TxnRequest) and isinstance(response, rpc.TxnResponse):
        branch = request.success if response.succeeded else request.failure
        for op, result in zip(branch, response.responses, strict=False):
            if kind := op.WhichOneof("request"):
                yield from applied_puts(getattr(op, kind), result.response_txn)


def delete_request(
    key: Data, end: Data | None = None, *, prefix: bool = False, prev_kv: bool = False
) -> rpc.DeleteRangeRequest:
    """Build a DeleteRange request; see `Client.delete` for the arguments."""
    first, range_end = span(key, end, prefix=prefix)
    return rpc.DeleteRangeRequest(
        key=first, range_end=range_end, prev_kv=arguments.flag("prev_kv", prev_kv)
    )


def watch_request(
    key: Data,
    end: Data | None = None,
    *,
    prefix: bool = False,
    start_revision: int = 0,
    prev_kv: bool = False,
    progress: bool = False,
    skip: Skip | Iterable[Skip] = (),
) -> rpc.WatchCreateRequest:
    """Build the request that creates a watch; see `Client.watch` for the arguments."""
    first, range_end = span(key, end, prefix=prefix)
    names: list[Skip] = [skip] if isinstance(skip, str) else arguments.several("skip", skip)
    return rpc.WatchCreateRequest(
        key=first,
        range_end=range_end,
        start_revision=arguments.integer("start_revision", start_revision),
        prev_kv=arguments.flag("prev_kv", prev_kv),
        progress_notify=arguments.flag("progress", progress),
        filters=[_FILTERS[arguments.choice("skip", name, _FILTERS)] for name in names],
    )
