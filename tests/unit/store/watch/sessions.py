"""A watch stream that keeps what it is sent."""

from pykvd.pb.rpc_pb2 import WatchResponse
from pykvd.store.watch.watcher import Watcher


class RecordingSession:
    """Implements `watcher.Session`; `congested` is the test's to set."""

    def __init__(self) -> None:
        self.congested = False
        self.responses: list[WatchResponse] = []
        self.sizes: list[int] = []
        self.ended: dict[int, int] = {}

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Parse responses behind their gRPC prefixes."""
        assert not self.congested, "sent to a session that asked to wait"
        for _ in range(count):
            size = int.from_bytes(framed[:5], "big")
            assert size <= len(framed) - 5
            response = WatchResponse.FromString(framed[5 : 5 + size])
            assert response.watch_id not in self.ended, "sent after the end"
            self.responses.append(response)
            self.sizes.append(size)
            framed = framed[5 + size :]
        assert not framed

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """As the Watch service does, end the watcher."""
        assert watcher.id not in self.ended
        watcher.active = False
        self.ended[watcher.id] = compact_revision
