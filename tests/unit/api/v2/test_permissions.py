"""Who may do what in the v2 API, which has users and roles of its own."""

import asyncio
import json
from base64 import b64encode
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from pykvd.api.v2.records import AUTH
from pykvd.store.auth.v2_auth import V2_ENABLED
from tests.unit.api.v3.secured import DENIED, OK, secured, verdict

ROOT, USER = "root:secret", "user:secret"
REFUSED = 401


@pytest.fixture
async def member(tmp_path):
    """Only v3 has auth on."""
    async with secured(tmp_path, port=0, enable_v2=True) as started:
        yield started


def send(connection, login, method, path, **body):
    headers = {"Authorization": b"Basic " + b64encode(login.encode())} if login else {}
    connection.request(method, f"/v2/{path}", json.dumps(body), headers)
    return connection.getresponse()


@pytest.fixture
def ask(member):
    """Gives the status of a request."""
    with closing(HTTPConnection(*member.addresses[0])) as connection:

        def request(*words, **body):
            with send(connection, *words, **body) as response:
                response.read()
                return response.status

        yield lambda *words, **body: asyncio.to_thread(request, *words, **body)


async def enable(ask):
    for name, paths in {
        "guest": {"read": ["/open"], "write": []},
        "some": {"read": ["/read", "/reads/a*"], "write": ["/write", "/writes/a*"]},
    }.items():
        role = {"role": name, "permissions": {"kv": paths}}
        assert await ask(ROOT, "PUT", f"auth/roles/{name}", **role) == 201
    for name in ("root", "user"):
        user = {"user": name, "password": "secret", "roles": ["some"]}
        assert await ask(ROOT, "PUT", f"auth/users/{name}", **user) == 200
    assert await ask(ROOT, "PUT", "auth/enable") == 200


@pytest.mark.parametrize(
    ("methods", "own", "other"),
    [("GET HEAD", "read", "write"), ("PUT POST DELETE", "write", "read")],
)
async def test_a_v2_user_can_access_only_the_keys_that_its_role_permits(ask, methods, own, other):
    await enable(ask)
    allowed = [own, f"{own}s/a", f"{own}s/az/z", f"{own}s/a?recursive=true"]
    refused = [own[:-1], f"{own}/a", f"{own}?recursive=true", f"{own}s/b", f"{own}s?recursive=true"]
    refused += [other, f"{other}s/a", "open"]
    for method in methods.split():
        for path in allowed + refused:
            status = await ask(USER, method, f"keys/{path}")
            assert (status == REFUSED) == (path in refused), (method, path)
        for login in ("", "user:wrong", "unknown:secret"):
            assert await ask(login, method, f"keys/{own}") == REFUSED
        assert (await ask("", method, "keys/open") == REFUSED) == (own == "write")
        assert await ask(ROOT, method, f"keys/{other}") != REFUSED


@pytest.mark.parametrize("whose", ["v2", "v3"])
async def test_v2_auth_and_member_administration_is_refused_for_everyone_but_root(ask, whose):
    requests = ["GET auth/users", "GET auth/roles", "PUT auth/users/a", "DELETE auth/roles/a"]
    if whose == "v2":
        await enable(ask)
        requests += ["POST members", "PUT members/x", "DELETE members/x"]
    assert await ask("", "GET", "auth/enable") == 200
    for request in [*requests, "PUT auth/enable", "DELETE auth/enable"]:
        for login in ("", USER, "root:wrong", ROOT):
            assert (await ask(login, *request.split()) == REFUSED) == (login != ROOT), request


@pytest.mark.parametrize(
    ("loss", "body"),
    [
        ("DELETE auth/users/user", {}),
        ("PUT auth/users/user", {"user": "user", "password": "new"}),
        ("PUT auth/users/user", {"user": "user", "revoke": ["some"]}),
        ("DELETE auth/roles/some", {}),
        ("PUT auth/roles/some", {"role": "some", "revoke": {"kv": {"read": ["/read"]}}}),
        ("PUT auth/enable", {}),
    ],
)
async def test_a_v2_watch_is_closed_when_its_user_loses_read_permission(member, ask, loss, body):
    async def watch(login, path):
        connection = stack.enter_context(closing(HTTPConnection(*member.addresses[0])))
        response = await asyncio.to_thread(send, connection, login, "GET", f"keys/{path}")
        assert stack.enter_context(response).status == 200
        return response

    await enable(ask)
    login = USER
    if loss == "PUT auth/enable":
        assert await ask(ROOT, "DELETE", "auth/enable") == 200
        await member.root("Auth.AuthDisable")
        login = "user:wrong"
    with ExitStack() as stack:
        lost = [await watch(login, f"read?wait=true{more}") for more in ("", "&stream=true")]
        kept = await watch("", "open?wait=true")
        if loss == "PUT auth/enable":
            # As a member of 0.16.0 does it, without v3 auth.
            await member.start("", "KV.Put", key=V2_ENABLED, value=b"true")
        else:
            assert await ask(ROOT, *loss.split(), **body) == 200
        for key in ("read", "open"):
            assert await ask(ROOT, "PUT", f"keys/{key}?value=new") == 201
        assert [await asyncio.to_thread(each.readline) for each in lost] == [b"", b""]
        assert b"new" in await asyncio.to_thread(kept.readline)


async def test_a_quorum_get_is_refused_if_its_user_is_deleted_while_it_awaits_the_read_index(
    member, ask, monkeypatch
):
    async def catch_up():
        await member.root("KV.DeleteRange", key=AUTH + b"users/user")

    await enable(ask)
    monkeypatch.setattr(member.node.reads, "read_barrier", catch_up)
    assert await ask(USER, "GET", "keys/read?quorum=true") == REFUSED


async def test_without_v2_auth_only_the_root_of_v3_gets_keys_and_guest_begins_with_none(ask):
    for method in ("PUT", "GET", "DELETE"):
        for login in ("", USER, "root:wrong"):
            assert await ask(login, method, "keys/k") == REFUSED
        assert await ask(ROOT, method, "keys/k") in {200, 201}
    assert await ask(ROOT, "PUT", "auth/users/root", user="root", password="secret") == 201
    assert await ask(ROOT, "PUT", "auth/enable") == 200
    assert await ask("", "GET", "keys/") == await ask("", "PUT", "keys/k") == REFUSED
    grant = {"kv": {"read": ["/*"]}}
    assert await ask(ROOT, "PUT", "auth/roles/guest", role="guest", grant=grant) == 200
    assert await ask("", "GET", "keys/") == 200


async def test_v2_auth_is_never_turned_on_or_left_on_without_v3_auth(member, ask):
    await enable(ask)
    assert verdict(await member.start("user", "Auth.AuthDisable")) == DENIED
    assert "Disable v2 auth first" in verdict(await member.start("root", "Auth.AuthDisable"))
    assert member.node.applier.auth.enabled
    assert await ask(ROOT, "DELETE", "auth/enable") == 200
    assert verdict(await member.start("root", "Auth.AuthDisable")) == OK
    assert await ask(ROOT, "PUT", "auth/enable") == 409
    assert await ask("", "PUT", "keys/k") == 201


async def test_a_v2_watch_ends_when_its_v3_user_loses_the_root_role(member, ask):
    await member.root("Auth.UserGrantRole", user="user", role="root")
    with closing(HTTPConnection(*member.addresses[0], timeout=60)) as connection:
        with await asyncio.to_thread(send, connection, USER, "GET", "keys/k?wait=true") as watch:
            assert watch.status == 200
            await member.root("Auth.UserRevokeRole", name="user", role="root")
            assert await ask(ROOT, "PUT", "keys/k") == 201
            assert await asyncio.to_thread(watch.read) == b""
        with await asyncio.to_thread(send, connection, "", "GET", "keys/k") as refusal:
            assert b"enable v2 auth" in refusal.read()
