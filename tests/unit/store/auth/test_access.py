"""Who a call is of: tokens before certificates, and no certificate of a gateway."""

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from pykvd.api.v3.access import Access
from pykvd.cluster.node.node import Node
from pykvd.common.etcd.errors import RpcError
from pykvd.config import Config
from pykvd.pb import rpc_pb2 as rpc
from pykvd.server.member import Server
from pykvd.store.apply.commands import Command
from pykvd.store.auth.identity import Identity


@dataclass
class Call:
    """What `Access` looks at."""

    metadata: Mapping[str, str | bytes] = field(default_factory=dict)
    common_name: str = ""
    peer: str = "test"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    """A member with `root` and `u`; auth is on."""
    server = Server(
        Config(
            data_dir=str(tmp_path / "data"),
            listen_client_urls=(),
            listen_peer_urls=(),
            unsafe_no_fsync=True,
        )
    )
    await server.start()
    node = server._node
    assert node
    for name in ("root", "u"):
        await node.writes.proposals.execute(Command.USER_ADD, rpc.AuthUserAddRequest(name=name))
    grant = rpc.AuthUserGrantRoleRequest(user="root", role="root")
    await node.writes.proposals.execute(Command.USER_GRANT_ROLE, grant)
    await node.writes.proposals.execute(Command.AUTH_ENABLE, rpc.AuthEnableRequest())
    yield node
    await server.stop()


def refusal(access: Access, call: Call) -> str:
    with pytest.raises(RpcError) as refused:
        access.require_user(call, "test")
    return refused.value.message


async def test_a_certificate_identifies_the_user_only_with_client_cert_auth(node: Node) -> None:
    call = Call(common_name="u")
    assert Access(node.applier, node.committer, node.audit, client_cert_auth=True).require_user(
        call, "test"
    ) == Identity("u", 4)
    assert (
        refusal(Access(node.applier, node.committer, node.audit), call)
        == "etcdserver: user name is empty"
    )


async def test_a_certificate_without_a_common_name_identifies_no_user(node: Node) -> None:
    access = Access(node.applier, node.committer, node.audit, client_cert_auth=True)
    assert refusal(access, Call()) == "etcdserver: user name is empty"


async def test_a_grpc_gateways_client_certificate_does_not_authenticate_the_caller(
    node: Node,
) -> None:
    access = Access(node.applier, node.committer, node.audit, client_cert_auth=True)
    call = Call(metadata={"grpcgateway-accept": "*/*"}, common_name="root")
    assert refusal(access, call) == "etcdserver: user name is empty"


async def test_a_token_takes_precedence_over_a_certificate_even_if_invalid(node: Node) -> None:
    access = Access(node.applier, node.committer, node.audit, client_cert_auth=True)
    token = node.applier.tokens.assign("u", "prefix", 1)
    call = Call(metadata={"token": token}, common_name="root")
    assert access.require_user(call, "test") == Identity("u", 4)
    call = Call(metadata={"token": "bad"}, common_name="root")
    assert refusal(access, call) == "etcdserver: invalid auth token"


async def test_a_certificate_name_that_matches_no_user_is_denied(node: Node) -> None:
    access = Access(node.applier, node.committer, node.audit, client_cert_auth=True)
    call = Call(common_name="stranger")
    assert refusal(access, call) == "etcdserver: permission denied"
    with pytest.raises(RpcError, match="user name not found"):
        access.require_admin(call, "test")
    with pytest.raises(RpcError, match="permission denied"):
        access.permit(call, "test", node.applier.auth.check_read, b"k")


async def test_a_bad_token_is_ignored_while_auth_is_off(node: Node) -> None:
    access = Access(node.applier, node.committer, node.audit, client_cert_auth=True)
    await node.writes.proposals.execute(
        Command.AUTH_DISABLE, rpc.AuthDisableRequest(), Identity("root", 4)
    )
    assert access.require_admin(Call(metadata={"token": "bad"}), "test") is None


async def test_a_long_reads_caller_fails_the_recheck_with_old_revision_after_an_auth_change(
    node: Node,
) -> None:
    access = Access(node.applier, node.committer, node.audit, client_cert_auth=True)
    caller = access.require_user(Call(common_name="u"), "test")
    access.recheck(caller)
    request = rpc.AuthRoleAddRequest(name="r")
    await node.writes.proposals.execute(Command.ROLE_ADD, request, Identity("root", 4))
    with pytest.raises(RpcError, match="revision of auth store is old"):
        access.recheck(caller)
    with pytest.raises(RpcError, match="revision of auth store is old"):
        access.recheck(None)  # it began while auth was off
