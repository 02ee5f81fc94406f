"""grpc.health.v1.Health: the server as a whole under the empty name, and each of its services.

The server as a whole answers as long as it runs, as etcd's does. A service that cannot do its work
without a leader is not serving while this member knows none, or its disk does not answer.
"""

import asyncio
from collections.abc import Iterable

from pykvd.api.v3.decode import decode
from pykvd.cluster.node.disks import DiskWatch
from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.net.transport import AsyncStream, Call, StreamHandler, UnaryHandler, async_stream
from pykvd.pb import health_pb2 as health

_Status = health.HealthCheckResponse.ServingStatus

#: The service name under which clients ask for the health of the server as a whole.
WHOLE = ""
#: Services that work without a leader.
LEADERLESS = frozenset({WHOLE, "etcdserverpb.Maintenance", "grpc.health.v1.Health"})
#: Seconds between two health checks on a Health.Watch stream.
PERIOD = 0.5


class HealthService:
    """The gRPC Health service. `paths` are the paths of all methods that the server has."""

    def __init__(self, local: LocalMember, disks: DiskWatch, paths: Iterable[str]) -> None:
        self._local = local
        self._disks = disks
        self._names = {path.rpartition("/")[0].removeprefix("/") for path in paths}
        self._names |= {WHOLE, "grpc.health.v1.Health"}

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {
            methods.HEALTH_CHECK: self.check,
            methods.HEALTH_LIST: self.list,
        }

    def streams(self) -> dict[str, StreamHandler]:
        """The service's streaming methods by path."""
        return {methods.HEALTH_WATCH: async_stream(self.watch)}

    def check(self, _call: Call, payload: bytes) -> bytes:
        """Return the service's health; NOT_FOUND for an unknown service name."""
        status = self._status(decode(health.HealthCheckRequest, payload).service)
        if status == health.HealthCheckResponse.SERVICE_UNKNOWN:
            raise RpcError(Code.NOT_FOUND, "unknown service")
        return health.HealthCheckResponse(status=status).SerializeToString()

    def list(self, _call: Call, payload: bytes) -> bytes:
        """Return the health of all services and of the server as a whole."""
        decode(health.HealthListRequest, payload)
        statuses = {
            name: health.HealthCheckResponse(status=self._status(name)) for name in self._names
        }
        return health.HealthListResponse(statuses=statuses).SerializeToString(deterministic=True)

    async def watch(self, stream: AsyncStream) -> None:
        """Send the service's health now, and again whenever it changes."""
        name = decode(health.HealthCheckRequest, await stream.recv() or b"").service
        last = None
        while True:
            status = self._status(name)
            if status != last:
                last = status
                await stream.send(health.HealthCheckResponse(status=status).SerializeToString())
            await asyncio.sleep(PERIOD)

    def _status(self, name: str) -> _Status:
        if name not in self._names:
            return health.HealthCheckResponse.SERVICE_UNKNOWN
        is_unfit = not self._local.leader or self._disks.unready() or self._local.corruption
        if name in LEADERLESS or not is_unfit:
            return health.HealthCheckResponse.SERVING
        return health.HealthCheckResponse.NOT_SERVING
