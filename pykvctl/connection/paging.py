"""Long ranges, read a page at a time so that no response is ever large."""

from collections.abc import Iterator

from pykvctl.connection.client import Client
from pykvd.client.services.paging import FIRST_PAGE, advance_page
from pykvd.common.etcd.methods import RANGE
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

#: The most pairs in one page; with values of 1.5 MiB a response stays below gRPC's 2 GiB.
PAGE = 1000


class Pages:
    """The pairs of a range in key order, all as of one revision; `revision` is that of the read.

    Iterating raises RequestError, also if the revision is compacted before the end. Unless
    `pinned`, each page is read at the newest revision, so that a compaction does no harm.
    """

    def __init__(
        self,
        client: Client,
        bounds: tuple[bytes, bytes],
        timeout_s: float | None,
        *,
        revision: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
        pinned: bool = True,
    ) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._request = rpc.RangeRequest(
            key=bounds[0],
            range_end=bounds[1],
            revision=revision,
            keys_only=keys_only,
            serializable=serializable,
            limit=PAGE if keys_only else FIRST_PAGE,
        )
        self._page = self._read()
        self.newest: int = self._page.header.revision
        self.count: int = self._page.count
        self.revision = revision or self.newest
        if pinned:
            self._request.revision = self.revision

    def _read(self) -> rpc.RangeResponse:
        return self._client.unary(RANGE, self._request, self._timeout_s)

    def __iter__(self) -> Iterator[kvpb.KeyValue]:
        while True:
            # A list, because each pass over the message would make new Python objects.
            pairs = self._page.kvs[:]
            yield from pairs
            if not (self._page.more and pairs):
                return
            advance_page(self._request, pairs, PAGE)
            self._page = self._read()
