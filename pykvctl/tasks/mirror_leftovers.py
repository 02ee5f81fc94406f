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
    """Deletions of the mirror's keys that the source lacks at a revision.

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
    def is_own(dest_revision: int) -> bool | None:
        try:
            return bookmark.has_written(dest_revision)
        except RequestError as error:
            if not error.is_a(Compacted):
                raise
            return None

    deleted = 0
    kept: list[bytes] = []
    for pair in _surplus(copies, (route.new_key(each.key) for each in source)):
        if pair.key in (bookmark.key, bookmark.origin_key):
            continue
        verdict = is_own(pair.mod_revision)
        # An empty source is more likely an accident than a wish to empty the last copy too.
        if verdict and source.count:
            deleted += 1
            yield _delete_if_unchanged(pair)
        elif verdict is not False:
            kept.append(pair.key)
    if deleted:
        warn(f"deleting keys of an earlier run that the source no longer has ({deleted})")
    if kept:
        reason = "the destination has compacted the record of who wrote them"
        warn(
            f"keys that the source lacks stay in the destination ({len(kept)}, such as "
            f"{quote(kept[0])}): {reason if source.count else 'the source has no keys at all'}"
        )


def _surplus(pairs: Pages, wanted: Iterator[bytes]) -> Iterator[kvpb.KeyValue]:
    """The pairs whose keys are not wanted; both are in the order of keys."""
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
