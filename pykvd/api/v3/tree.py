"""The Tree service: the names directly below a prefix, as a file manager lists a folder."""

from functools import partial
from typing import Final

from pykvd.api.v3.access import Access
from pykvd.api.v3.decode import decode
from pykvd.cluster.node.read.local_reads import LocalReads
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Failure
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.steps import STEP
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.mvcc.index import PAGE_BYTES, Resume
from pykvd.store.mvcc.ranges import PAGE_GROWTH
from pykvd.store.mvcc.record import LEASED, MAIN_SHIFT

#: The most names in one Tree.Names response.
MOST: Final = 1000
#: The most keys that one listing at a past revision scans; many keys of the index may not have
#: existed at that revision.
SCANNED_MAX: Final = 5000


class TreeService:
    """The Names method, which lists one level below a prefix."""

    def __init__(self, applier: Applier, reads: LocalReads, access: Access) -> None:
        self._applier = applier
        self._reads = reads
        self._access = access

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's methods by path."""
        return {methods.TREE_NAMES: self.names}

    def names(self, call: Call, payload: bytes) -> bytes | None:
        """List keys and folders below a prefix."""
        request = decode(pb.NamesRequest, payload)
        read = partial(self._reads.between_writes, call, lambda: self._names(call, request))
        return self._reads.read(call, read)

    def _names(self, call: Call, request: pb.NamesRequest) -> bytes:
        prefix = request.prefix
        end = prefix_end(request.prefix)
        asked = rpc.RangeRequest(key=prefix or b"\0", range_end=end)
        self._access.permit(call, "names", self._access.permissions.check_range, asked)
        store = self._applier.store
        revision = request.revision
        if revision > store.revision:
            raise Failure.FUTURE_REVISION.error()
        if 0 < revision < store.compact_revision or store.gaps.end_of(revision):
            raise Failure.COMPACTED.error()
        index = store.index
        scans_left = SCANNED_MAX
        size = 0
        limit = min(request.limit, MOST) if request.limit > 0 else MOST
        response = pb.NamesResponse()
        # Skip the key that equals the prefix: it belongs to the listing one level up.
        start = max(request.start, prefix + b"\0")
        while True:
            key, scans_left = self._first((start, end), revision, scans_left)
            if not key:
                break
            if len(response.names) == limit or scans_left <= 0 or size > PAGE_BYTES:
                response.next = key
                break
            size += len(key)
            path = name_of(key, len(prefix), request.separator)
            if path == key:
                record_id = index.id_at(key, revision or store.revision)
                written = record_id >> MAIN_SHIFT
                leased = bool(record_id & LEASED)
                response.names.add(path=key, mod_revision=written, leased=leased)
                start = key + b"\0"
            else:
                start = prefix_end(path)
                response.names.add(path=path, keys=0 if revision else index.count(path, start))
                # Stop if the folder's range end is the zero byte, which means that no key can sort
                # after the folder.
                if start == b"\0":
                    break
        return self._applier.present_header() + response.SerializeToString()

    def _first(self, bounds: Resume, revision: int, scans_left: int) -> tuple[bytes, int]:
        """Return the first key of a range (b"" if none), and how many keys may still be scanned.

        If that allowance is used up, the key is only the position at which to continue.
        """
        index = self._applier.store.index
        size = 1
        if not revision:
            return next(index.keys(*bounds), b""), scans_left
        while scans_left > 0:
            (keys, _), rest = index.page_at(*bounds, revision, size)
            scans_left -= size
            if keys or rest is None:
                return keys[0] if keys else b"", scans_left
            bounds, size = rest, min(STEP, PAGE_GROWTH * size)
        return bounds[0], 0


def name_of(key: bytes, start: int, separator: bytes) -> bytes:
    """Cut `key` after its first path component below a prefix of `start` bytes.

    Separators that the name begins with are a part of it, as in "/a/" of "/a/b".
    """
    if not separator:
        return key
    while key.startswith(separator, start):
        start += len(separator)
    end = key.find(separator, start)
    return key if end < 0 else key[: end + len(separator)]
