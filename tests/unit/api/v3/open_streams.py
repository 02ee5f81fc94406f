"""Streams that stay open while a test changes permissions."""

import asyncio

from pykvd.common.etcd import methods
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.api.v3.secured import OK, verdict

ALL = {"key": b"\0", "range_end": b"\0"}
#: Streams that stay open only while their client does not read.
DOWNLOADS = {
    "KV.RangeStream": (methods.RANGE_STREAM.path, rpc.RangeRequest(**ALL)),
    "Maintenance.Snapshot": (methods.SNAPSHOT.path, rpc.SnapshotRequest()),
}


class Stream:
    def __init__(self, member, path=methods.WATCH.path, caller="user"):
        self.heard, self._services = asyncio.Queue(), member.services
        self._stream = member.services.stream(path, member.metadata[caller], self.heard.put_nowait)

    def send(self, request):
        self._services.send(self._stream, request.SerializeToString(), last=False)

    async def read(self):
        message = await self.heard.get()
        if isinstance(message, bytes):
            self._stream.consumed(len(message))
        return message

    async def response(self):
        return rpc.WatchResponse.FromString(await self.read())

    async def watch(self, **fields):
        self.send(rpc.WatchRequest(create_request=fields))
        assert verdict(await self.response()) == OK
