"""Who may do what in the v2 API, which has users and roles of its own."""

import asyncio
import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.unit.api.v3.secured import secured

ROOT, USER = "root:secret", "user:secret"
REFUSED = 401


@pytest.fixture
async def ask(tmp_path):
    """Gives the status of a request, while only v3 has auth on."""
    async with secured(tmp_path, port=0, enable_v2=True) as member:
        with closing(HTTPConnection(*member.addresses[0])) as connection:

            def request(login, method, path, **body):
                headers = {"Authorization": b"Basic " + b64encode(login.encode())} if login else {}
                connection.request(method, f"/v2/{path}", json.dumps(body), headers)
                with connection.getresponse() as response:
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
async def test_keys(ask, methods, own, other):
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
async def test_administration_needs_root(ask, whose):
    requests = ["GET auth/users", "GET auth/roles", "PUT auth/users/a", "DELETE auth/roles/a"]
    if whose == "v2":
        await enable(ask)
        requests += ["POST members", "PUT members/x", "DELETE members/x"]
    assert await ask("", "GET", "auth/enable") == 200
    for request in [*requests, "PUT auth/enable", "DELETE auth/enable"]:
        for login in ("", USER, "root:wrong", ROOT):
            assert (await ask(login, *request.split()) == REFUSED) == (login != ROOT), request
