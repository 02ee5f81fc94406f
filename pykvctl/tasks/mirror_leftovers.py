"""Finds a mirror's leftovers: the keys in its destination that its source lacks.

Nothing tells whether the source has deleted such a key, has lost it, or never had it. So only the
user can decide to delete it.
"""

from collections.abc import Collection, Iterator
from itertools import islice

from pykvctl.connection.paging import Pages
from pykvctl.connection.ranges import key_range
from pykvctl.tasks.mirror_route import Route
from pykvd.common.gotext.quoting import quote
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

#: Where a warning stops counting. A small prefix may be mirrored into a large store, and listing
#: that could last until the source has compacted the revision of the copy.
MOST_COUNTED = 10_000


def leftovers(route: Route, revision: int, spared: Collection[bytes]) -> Iterator[kvpb.KeyValue]:
    """Yield the destination's pairs, without values, whose keys the source lacks at `revision`.

    Leaves out the `spared` keys, the source's own within one cluster, and keys with a lease, which
    no mirror writes. Raises RequestError.
    """
    originals = _source_keys(route, revision)
    bounds = key_range(route.new_prefix, prefix=True)
    copies = Pages(route.destination, bounds, None, keys_only=True, pinned=False)
    for pair in _surplus(copies, (route.new_key(each.key) for each in originals)):
        if not (pair.lease or pair.key in spared or route.is_in_source(pair.key)):
            yield pair


def warning_of_leftovers(route: Route, revision: int, spared: Collection[bytes]) -> str:
    """Return a warning that counts the `leftovers`; "" if there are none, or none may be read."""
    if not route.may_list_copies():
        return ""
    found = leftovers(route, revision, spared)
    first = next(found, None)
    if first is None:
        return ""
    count = 1 + sum(1 for _ in islice(found, MOST_COUNTED))
    amount = f"more than {MOST_COUNTED}" if count > MOST_COUNTED else str(count)
    return (
        f"{_staying(amount, first)}; unless they are the last copy of lost data, or another "
        "program's, run the command once with --prune to delete them"
    )


def prunable(
    route: Route, revision: int, spared: Collection[bytes]
) -> tuple[list[kvpb.KeyValue], str]:
    """Return the `leftovers` that --prune deletes, and a warning that counts the others, or "".

    A prefix without keys may be mistyped, and `/app` may be meant as `/app/`, although it also
    matches `/app-prod/`. Raises RequestError.
    """
    found = list(leftovers(route, revision, spared))
    prefix = route.prefix
    if not (found and prefix):
        return found, ""
    originals = _source_keys(route, revision)
    if not originals.count:
        reason = f"the source has no key below {quote(prefix)}"
        return [], f"{_staying(len(found), found[0])}, because {reason}"
    if prefix.endswith(b"/") or not all(_is_in_path(each.key, prefix) for each in originals):
        return found, ""
    inside = [each for each in found if _is_in_path(each.key, route.new_prefix)]
    beside = [each for each in found if not _is_in_path(each.key, route.new_prefix)]
    if not beside:
        return inside, ""
    reason = f"the source has only the path {quote(prefix)}"
    return inside, f"{_staying(len(beside), beside[0])}, because {reason}"


def deleted_between(route: Route, earlier: int, later: int) -> list[bytes]:
    """Return the keys that the source had at one revision, and lacks at a later one.

    Raises RequestError.
    """
    remaining = (each.key for each in _source_keys(route, later))
    return [pair.key for pair in _surplus(_source_keys(route, earlier), remaining)]


def _source_keys(route: Route, revision: int) -> Pages:
    bounds = key_range(route.prefix, prefix=True)
    return Pages(route.source, bounds, None, revision=revision, keys_only=True)


def _is_in_path(key: bytes, path: bytes) -> bool:
    return key == path or key.startswith(path + b"/")


def _staying(amount: int | str, example: kvpb.KeyValue) -> str:
    counted = f"{amount}, such as {quote(example.key)}"
    return f"keys that the source lacks stay in the destination ({counted})"


def _surplus(pairs: Pages, wanted: Iterator[bytes]) -> Iterator[kvpb.KeyValue]:
    """Yield the pairs whose keys are not in `wanted`; both inputs must be sorted by key."""
    key = next(wanted, None)
    for pair in pairs:
        while key is not None and key < pair.key:
            key = next(wanted, None)
        if key != pair.key:
            yield pair


def delete_if_unchanged(pair: kvpb.KeyValue) -> rpc.RequestOp:
    """Return an operation that deletes a key, unless it was written since `pair` was read."""
    unchanged = rpc.Compare(key=pair.key, target=rpc.Compare.MOD, mod_revision=pair.mod_revision)
    delete = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=pair.key))
    return rpc.RequestOp(request_txn=rpc.TxnRequest(compare=[unchanged], success=[delete]))
