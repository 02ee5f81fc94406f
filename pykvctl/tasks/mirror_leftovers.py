"""Finds the keys that a mirror has written, and whose deletion in the source it has missed.

A destination may also have the keys of other programs, so a key is deleted only if the
destination's history proves that the mirror wrote it last.
"""

from collections.abc import Callable, Iterator
from functools import cache

from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.errors import RequestError
from pykvctl.tasks.mirror_bookmark import Bookmark
from pykvctl.tasks.mirror_route import Route
from pykvd.client.errors import Compacted, PermissionDenied
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc


def deletions(
    route: Route, bookmark: Bookmark, revision: int, warn: Callable[[str], None]
) -> Iterator[rpc.RequestOp]:
    """Yield operations that delete the mirrored keys which the source lacks at `revision`.

    Warnings count these keys, and the keys that stay in doubt. Raises RequestError.
    """
    bounds = key_range(route.prefix, prefix=True)
    source = Pages(route.source, bounds, None, revision=revision, keys_only=True)
    try:
        bounds = key_range(route.new_prefix, prefix=True)
        copies = Pages(route.destination, bounds, None, keys_only=True, pinned=False)
    except RequestError as error:
        if not error.is_a(PermissionDenied):
            raise
        warn("keys that the source has deleted meanwhile stay: the destination may not be read")
        return

    @cache
    def copied_from(dest_revision: int) -> int | None:
        try:
            return bookmark.source_revision_at(dest_revision)
        except RequestError as error:
            if not error.is_a(Compacted):
                raise
            return None

    own: list[kvpb.KeyValue] = []
    in_doubt: list[kvpb.KeyValue] = []
    newest_copied = 0
    for pair in _surplus(copies, (route.new_key(each.key) for each in source)):
        if pair.key in (bookmark.key, bookmark.origin_key):
            continue
        copied = copied_from(pair.mod_revision)
        if copied is None:
            in_doubt.append(pair)
        elif copied:
            own.append(pair)
            newest_copied = max(newest_copied, copied)

    # Delete nothing if the source seems to have lost its data: the destination may be the last
    # copy.
    if not source.count:
        _warn_of_kept(own + in_doubt, "the source has no keys at all", warn)
    elif newest_copied > revision:
        reason = f"the source has gone back from revision {newest_copied} to {revision}"
        _warn_of_kept(own + in_doubt, reason, warn)
    else:
        yield from map(_delete_if_unchanged, own)
        if own:
            warn(f"deleting keys of an earlier run that the source no longer has ({len(own)})")
        _warn_of_kept(in_doubt, "the destination has compacted the record of who wrote them", warn)


def _warn_of_kept(kept: list[kvpb.KeyValue], reason: str, warn: Callable[[str], None]) -> None:
    if kept:
        warn(
            f"keys that the source lacks stay in the destination ({len(kept)}, such as "
            f"{quote(kept[0].key)}): {reason}"
        )


def _surplus(pairs: Pages, wanted: Iterator[bytes]) -> Iterator[kvpb.KeyValue]:
    """Yield the pairs whose keys are not in `wanted`; both inputs must be sorted by key."""
    key = next(wanted, None)
    for pair in pairs:
        while key is not None and key < pair.key:
            key = next(wanted, None)
        if key != pair.key:
            yield pair


def _delete_if_unchanged(pair: kvpb.KeyValue) -> rpc.RequestOp:
    unchanged = rpc.Compare(key=pair.key, target=rpc.Compare.MOD, mod_revision=pair.mod_revision)
    delete = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=pair.key))
    return rpc.RequestOp(request_txn=rpc.TxnRequest(compare=[unchanged], success=[delete]))
