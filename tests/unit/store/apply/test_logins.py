"""A login is applied after its password was checked, when the user may have changed."""

import pytest

from pykvd.common.etcd.errors import RpcError
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.apply.applier import Applier
from pykvd.store.apply.commands import Command
from pykvd.store.apply.header import HeaderEncoder
from pykvd.store.auth.tokens import NoTokens


def log_in(applier, name):
    applier.auth.add_user("root", "", no_password=False)
    applier.auth.add_user("without password", "", no_password=True)
    applier.auth.grant_role("root", "root")
    applier.auth.enable()
    request = rpc.InternalAuthenticateRequest(name=name, simple_token="prefix")
    return rpc.AuthenticateResponse.FromString(applier.apply(Command.AUTHENTICATE, request)).token


@pytest.mark.parametrize("name", ["deleted", "without password"])
def test_a_login_fails_if_its_user_was_deleted_or_has_no_password_when_it_is_applied(machine, name):
    with pytest.raises(RpcError, match="authentication failed"):
        log_in(machine.applier, name)


@pytest.mark.parametrize(("tokens", "token"), [(None, "prefix.0"), (NoTokens(), "")])
def test_a_login_returns_a_simple_token_unless_another_token_type_is_configured(
    machine, tokens, token
):
    header = HeaderEncoder(1, 2)
    applier = Applier(machine.disk.store, header, min_lease_ttl=1, clock=lambda: 0.0, tokens=tokens)
    assert log_in(applier, "root") == token


def test_a_login_that_is_applied_after_auth_was_disabled_gets_no_token(machine):
    machine.applier.auth.add_user("root", "", no_password=False)
    request = rpc.InternalAuthenticateRequest(name="root", simple_token="prefix")
    with pytest.raises(RpcError, match="authentication is not enabled"):
        machine.applier.apply(Command.AUTHENTICATE, request)
