"""`/v2/members` and `/v2/machines`: the members, and changes of the membership."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final, TypeVar

from google.protobuf.message import Message

from pykvd.api.v2.answers import PageError, cluster_header, json_response, refusal, wrong_method
from pykvd.api.v2.users import REFUSED, V3Caller
from pykvd.api.v3.local import call_handler
from pykvd.common.etcd.errors import Failure, RpcError
from pykvd.config.urls import parse_urls
from pykvd.net.http import Response
from pykvd.net.http.message import TEXT, text_response
from pykvd.net.http.tasks import async_handler
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Mapping

    from pykvd.api.v2.users import Users
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.net.http import Exchange, Handler
    from pykvd.net.transport import UnaryHandler
    from pykvd.store.membership import Member

R = TypeVar("R", bound=Message)

PATH: Final = "/v2/members"
_METHODS: Final = ("GET", "POST", "DELETE", "PUT")
_CLUSTER: Final = "/etcdserverpb.Cluster/Member"


class Members:
    """Serves `/v2/members`; changes go through the v3 Cluster service and its checks."""

    def __init__(self, local: LocalMember, unary: Mapping[str, UnaryHandler], users: Users) -> None:
        self._local = local
        self._unary = unary
        self._users = users

    def routes(self) -> dict[str, Handler]:
        """Return the handlers by path."""
        handler = async_handler(self._respond)
        return {PATH: handler, PATH + "/": handler, "/v2/machines": self._machines}

    def _machines(self, exchange: Exchange) -> None:
        if exchange.head.method not in {"GET", "HEAD"}:
            exchange.respond(wrong_method("GET", "HEAD"))
            return
        urls = sorted(url for each in self._local.membership.in_order() for url in each.client_urls)
        exchange.respond(Response(200, (("Content-Type", TEXT),), ", ".join(urls).encode()))

    async def _respond(self, exchange: Exchange) -> Response:
        method = exchange.head.method
        if method not in _METHODS:
            return wrong_method(*_METHODS)
        if method != "GET" and not await self._users.is_root(exchange):
            return refusal(REFUSED)
        name = exchange.head.path.removeprefix(PATH).removeprefix("/")
        if method in {"PUT", "DELETE"} and not name:
            return text_response(405, "Method Not Allowed\n")
        cluster = cluster_header(self._local.cluster_id)
        try:
            if method == "GET":
                return json_response(self._read(name), 200, cluster)
            if method == "POST":
                return json_response(await self._add(exchange), 201, cluster)
            if method == "PUT":
                await self._update(exchange, name)
            else:
                await self._remove(exchange, name)
        except PageError as error:
            return refusal(error, cluster)
        return Response(204, cluster)

    def _read(self, name: str) -> object:
        members = self._local.membership
        if not name:
            return {"members": [_describe(member) for member in members.in_order()]}
        if name != "leader":
            raise PageError(404, "Not found")
        leader = members.members.get(self._local.leader)
        if leader is None:
            raise PageError(503, "During election")
        return _describe(leader)

    async def _add(self, exchange: Exchange) -> object:
        request = rpc.MemberAddRequest(peerURLs=_peer_urls(exchange))
        member = (await self._call(exchange, "Add", request, rpc.MemberAddResponse)).member
        return {
            "id": f"{member.ID:x}",
            "name": "",
            "peerURLs": list(member.peerURLs),
            "clientURLs": [],
        }

    async def _update(self, exchange: Exchange, name: str) -> None:
        number = self._number(name)
        request = rpc.MemberUpdateRequest(ID=number, peerURLs=_peer_urls(exchange))
        await self._call(exchange, "Update", request, rpc.MemberUpdateResponse, name)

    async def _remove(self, exchange: Exchange, name: str) -> None:
        number = self._number(name)
        if number in self._local.membership.removed:
            raise PageError(410, f"Member permanently removed: {name}")
        request = rpc.MemberRemoveRequest(ID=number)
        await self._call(exchange, "Remove", request, rpc.MemberRemoveResponse, name)

    def _number(self, name: str) -> int:
        try:
            number = int(name, 16) if name.isalnum() else -1
        except ValueError:
            number = -1
        if not 0 <= number < 1 << 64:
            raise PageError(404, f"No such member: {name}")
        return number

    async def _call(
        self, exchange: Exchange, method: str, request: Message, reply: type[R], name: str = ""
    ) -> R:
        """Call the v3 service in the client's name. Raises PageError."""
        handler = self._unary[_CLUSTER + method]
        try:
            return await call_handler(handler, V3Caller(exchange.peer), request, reply)
        except RpcError as error:
            if Failure.of(error) is Failure.PEER_URL_EXISTS:
                raise PageError(409, "membership: peerURL exists") from None
            if Failure.of(error) is Failure.MEMBER_NOT_FOUND:
                raise PageError(404, f"No such member: {name}") from None
            # Pass the reason on, although etcd hides it behind "Internal Server Error".
            raise PageError(500, error.message) from None


def _describe(member: Member) -> dict[str, object]:
    return {
        "id": f"{member.id:x}",
        "name": member.name,
        "peerURLs": list(member.peer_urls),
        "clientURLs": list(member.client_urls),
    }


def _peer_urls(exchange: Exchange) -> list[str]:
    """Return the peer URLs in a request. Raises PageError."""
    kind = exchange.head.headers.get("content-type", "").partition(";")[0].strip().lower()
    if kind != "application/json":
        raise PageError(415, f"Bad Content-Type {kind}, accept application/json")
    try:
        urls = json.loads(exchange.body)["peerURLs"]
        if not urls:
            raise PageError(400, "no valid URLs given")
        return [str(url) for url in sorted(parse_urls(",".join(urls)))]
    except (KeyError, TypeError, json.JSONDecodeError, RecursionError):
        raise PageError(400, "no valid URLs given") from None
    except ValueError as error:
        raise PageError(400, str(error)) from None
