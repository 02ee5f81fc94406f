"""Reads keys of a snapshot file without a server."""

from pathlib import Path

from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.offline.snapshot_file import opened_snapshot, readable_revision, revision_of
from pykvd.pb.rpc_pb2 import RangeRequest, RangeResponse
from pykvd.store.mvcc.record import MAIN_SHIFT, TOMBSTONE, key_of
from pykvd.store.mvcc.record_parsing import parse


def snapshot_range(path: Path, request: RangeRequest) -> RangeResponse:
    """Answer a Range from a snapshot, or the data file of a stopped member, of pykvd or etcd.

    Keeps the result in memory. Raises RestoreError.
    """
    key = request.key
    end = request.range_end
    found: dict[bytes, bytes] = {}
    with opened_snapshot(path) as store:
        revision = readable_revision(store, request.revision)
        for record_id, framed in store.scan(0, (revision + 1 << MAIN_SHIFT) - 1):
            name = key_of(framed)
            if name != key and (not end or name < key or (end != FROM_KEY and name >= end)):
                continue
            if record_id & TOMBSTONE:
                found.pop(name, None)
            else:
                found[name] = b"" if request.count_only else framed
        answer = RangeResponse(count=len(found))
        answer.header.revision = revision_of(store)
    if request.count_only:
        return answer
    names = sorted(found)
    limit = request.limit or len(names)
    answer.more = len(names) > limit
    for name in names[:limit]:
        pair = parse(found[name])
        if request.keys_only:
            pair.ClearField("value")
        answer.kvs.append(pair)
    return answer
