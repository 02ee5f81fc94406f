"""What a restarted member serves while it finds no majority: its status and its own data."""

from typing import NoReturn

from pykvd.api.v3.decode import decode
from pykvd.api.v3.services import Services
from pykvd.cluster.node.local_member import LocalMember
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.net.transport import Call, Stream, StreamHandler, UnaryHandler
from pykvd.net.transport.calls import UnaryCall
from pykvd.net.transport.stream_calls import StreamCall
from pykvd.pb import rpc_pb2 as rpc

#: etcd's Go client retries a refused stream only once, but always retries a call that fails with
#: this text.
GO_RETRY_TEXT = "there is no connection available"


def is_survivor(local: LocalMember) -> bool:
    """Whether a restarting member may serve local reads while it waits for a majority.

    That is so if it has served before, has checked its data, and knows no leader.
    """
    own = local.membership.members.get(local.member_id)
    return own is not None and own.started and local.started and not local.leader


def survivor_methods(services: Services) -> dict[str, UnaryHandler]:
    """Wrap the unary handlers, for an HTTP/2 listener, to refuse whatever needs a leader."""

    def restricted(path: str, handler: UnaryHandler) -> UnaryHandler:
        def handle(call: Call, payload: bytes) -> bytes | None:
            if _is_local(path, payload):
                return handler(call, payload)
            if "grpc-go/" in str(call.metadata.get("user-agent")):
                raise RpcError(Code.UNAVAILABLE, GO_RETRY_TEXT)
            assert isinstance(call, UnaryCall)
            call.refuse()
            return None

        return handle

    return {path: restricted(path, handler) for path, handler in services.unary.items()}


def survivor_streams(services: Services) -> dict[str, StreamHandler]:
    """Return streaming handlers that refuse every stream, for a member without a majority."""

    def refuse(stream: Stream) -> NoReturn:
        assert isinstance(stream, StreamCall)
        stream.refuse()
        # The client has its refusal already. A stream handler must either return an object that
        # receives the client's messages or raise, so raise.
        raise Failure.NO_LEADER.error()

    return dict.fromkeys(services.streams, refuse)


def _is_local(path: str, payload: bytes) -> bool:
    if path == methods.RANGE.path:
        return decode(rpc.RangeRequest, payload).serializable
    if path == methods.MEMBER_LIST.path:
        return not decode(rpc.MemberListRequest, payload).linearizable
    return path == methods.STATUS.path
