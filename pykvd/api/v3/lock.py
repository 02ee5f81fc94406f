"""The Lock service (v3lockpb): a lock is held by the oldest key below its name."""

from collections.abc import Mapping

from pykvd.api.v3.decode import decode
from pykvd.api.v3.local import LocalClient
from pykvd.api.v3.lock_recipe import LockRecipe
from pykvd.api.v3.tasks import CallTasks
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.net.transport import Call, StreamHandler, UnaryHandler
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb import v3lock_pb2 as lockpb

SESSION_EXPIRED = "mutex: session is expired"


class LockService:
    """The gRPC Lock service. `calls` and `streams` hold the handlers that it is built on."""

    def __init__(
        self, calls: Mapping[str, UnaryHandler], streams: Mapping[str, StreamHandler]
    ) -> None:
        self._calls = calls
        self._streams = streams
        self._tasks = CallTasks()

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {methods.LOCK: self.lock, methods.LOCK_UNLOCK: self.unlock}

    def lock(self, call: Call, payload: bytes) -> None:
        """Respond once the client holds the lock; if the client gives up, delete its key."""
        request = decode(lockpb.LockRequest, payload)
        self._tasks.run_while_wanted(call, self._lock(call, request))

    async def _lock(self, call: Call, request: lockpb.LockRequest) -> None:
        recipe = LockRecipe(self._client(call), request.name)
        lease = await recipe.own_lease(request.lease)
        contender = await recipe.enter(lease)
        header = await recipe.win(contender)
        if header is None:
            raise RpcError(Code.UNKNOWN, SESSION_EXPIRED)
        response = lockpb.LockResponse(header=header, key=contender.key)
        call.reply(response.SerializeToString())

    def unlock(self, call: Call, payload: bytes) -> None:
        """Release a lock by deleting its key, even if another client made that key."""
        request = decode(lockpb.UnlockRequest, payload)

        async def unlock() -> None:
            delete = rpc.DeleteRangeRequest(key=request.key)
            deleted = await self._client(call).call(
                methods.DELETE_RANGE.path, delete, rpc.DeleteRangeResponse
            )
            call.reply(lockpb.UnlockResponse(header=deleted.header).SerializeToString())

        self._tasks.run_while_wanted(call, unlock())

    def _client(self, call: Call) -> LocalClient:
        return LocalClient(self._calls, self._streams, call)
