"""The Election service (v3electionpb): the leader is the candidate whose key is the oldest."""

from collections.abc import Mapping
from contextlib import aclosing

from pykvd.api.v3.decode import decode
from pykvd.api.v3.local import LocalClient
from pykvd.api.v3.lock_recipe import LockRecipe
from pykvd.api.v3.tasks import CallTasks
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.net.transport import (
    AsyncStream,
    Call,
    StreamHandler,
    UnaryHandler,
    async_stream,
)
from pykvd.net.transport.service import Caller
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb import v3election_pb2 as electionpb

NO_LEADER = "election: no leader"
NOT_LEADER = "election: not leader"
LEADER_MISSING = '"leader" field must be provided'


class ElectionService:
    """The gRPC Election service: Campaign, Proclaim, Leader, Observe and Resign.

    `calls` and `streams` hold the handlers of the services that it is built on.
    """

    def __init__(
        self, calls: Mapping[str, UnaryHandler], streams: Mapping[str, StreamHandler]
    ) -> None:
        self._calls = calls
        self._streams = streams
        self._tasks = CallTasks()

    def unary(self) -> dict[str, UnaryHandler]:
        """The service's unary methods by path."""
        return {
            methods.ELECTION_CAMPAIGN: self.campaign,
            methods.ELECTION_PROCLAIM: self.proclaim,
            methods.ELECTION_LEADER: self.leader,
            methods.ELECTION_RESIGN: self.resign,
        }

    def streams(self) -> dict[str, StreamHandler]:
        """The service's streaming methods by path."""
        return {methods.ELECTION_OBSERVE: async_stream(self.observe)}

    def campaign(self, call: Call, payload: bytes) -> None:
        """Respond once the candidate is elected; if the client gives up, delete its key."""
        request = decode(electionpb.CampaignRequest, payload)
        self._tasks.run_while_wanted(call, self._campaign(call, request))

    async def _campaign(self, call: Call, request: electionpb.CampaignRequest) -> None:
        recipe = self._recipe(call, request.name)
        lease = await recipe.own_lease(request.lease)
        candidate = await recipe.enter(lease, request.value)
        if candidate.value != request.value:
            await _proclaim(recipe, candidate.key, candidate.revision, lease, request.value)
        if await recipe.win(candidate) is None:
            raise RpcError(Code.UNKNOWN, NOT_LEADER)
        leader = electionpb.LeaderKey(
            name=request.name, key=candidate.key, rev=candidate.revision, lease=lease
        )
        response = electionpb.CampaignResponse(header=candidate.header, leader=leader)
        call.reply(response.SerializeToString())

    def proclaim(self, call: Call, payload: bytes) -> None:
        """Change the value of a leader."""
        request = decode(electionpb.ProclaimRequest, payload)
        leader = _leader_of(request)

        async def proclaim() -> None:
            recipe = self._recipe(call, leader.name)
            lease = await recipe.own_lease(leader.lease)
            header = await _proclaim(recipe, leader.key, leader.rev, lease, request.value)
            call.reply(electionpb.ProclaimResponse(header=header).SerializeToString())

        self._tasks.run_while_wanted(call, proclaim())

    def resign(self, call: Call, payload: bytes) -> None:
        """Delete a leader's key; no error if another candidate leads already."""
        leader = _leader_of(decode(electionpb.ResignRequest, payload))

        async def resign() -> None:
            header = await self._recipe(call, leader.name).leave(leader.key, leader.rev)
            call.reply(electionpb.ResignResponse(header=header).SerializeToString())

        self._tasks.run_while_wanted(call, resign())

    def leader(self, call: Call, payload: bytes) -> None:
        """Return the leader's key."""
        request = decode(electionpb.LeaderRequest, payload)

        async def tell() -> None:
            found = await self._recipe(call, request.name).holder()
            if not found.kvs:
                raise RpcError(Code.UNKNOWN, NO_LEADER)
            response = electionpb.LeaderResponse(header=found.header, kv=found.kvs[0])
            call.reply(response.SerializeToString())

        self._tasks.run(call, tell())

    async def observe(self, stream: AsyncStream) -> None:
        """Send the leader, each of its proclamations, and its successors."""
        request = decode(electionpb.LeaderRequest, await stream.recv() or b"")
        stream.send_headers()
        async with aclosing(self._recipe(stream, request.name).holders()) as holders:
            async for header, leader in holders:
                response = electionpb.LeaderResponse(header=header, kv=leader)
                await stream.send(response.SerializeToString())

    def _recipe(self, caller: Caller, name: bytes) -> LockRecipe:
        return LockRecipe(LocalClient(self._calls, self._streams, caller), name)


def _leader_of(
    request: electionpb.ProclaimRequest | electionpb.ResignRequest,
) -> electionpb.LeaderKey:
    if not request.HasField("leader"):
        raise RpcError(Code.UNKNOWN, LEADER_MISSING)
    return request.leader


async def _proclaim(
    recipe: LockRecipe, key: bytes, revision: int, lease: int, value: bytes
) -> rpc.ResponseHeader:
    header = await recipe.write(key, revision, lease, value)
    if header is None:
        raise RpcError(Code.UNKNOWN, NOT_LEADER)
    return header
