"""The same requests, in the same order, to this server and to a real etcd with --enable-v2."""

import base64
import re
from collections.abc import Iterator
from typing import Any

import pytest

import pykvd
from pykvd.store.auth.v2_auth import V2_ENABLED
from tests.harness import ETCD, PYKVD, Server, running
from tests.integration.v2.exchanges import JSON, Watch, ask, comparable

pytestmark = [
    pytest.mark.etcd,
    pytest.mark.skipif(not ETCD.installed(), reason="Debian's etcd-server is not installed"),
]

INDEX = re.compile(r'"(modifiedIndex|createdIndex|index)": \d+')

#: Method, path below /v2/keys, form.
KEYS = """
GET /
GET /nothing
GET /nothing?quorum=true
PUT /hello value=hello%20world
GET /hello
HEAD /hello
PUT /hello value=two
PUT /hello value=%3Ca%3E%26%20%22%C3%BC%22
GET /hello/
GET /hello/below
GET /hello/below/deeper
PUT /hello/below value=x
PUT /hello/below/deeper value=x
DELETE /hello
DELETE /hello
PUT /empty
PUT /empty?value=query value=body
PUT /empty?value=query
PUT /ttl value=x&ttl=500
GET /ttl
PUT /ttl value=x&ttl=&prevExist=true
GET /ttl
PUT /ttl ttl=600&refresh=true&prevExist=true
GET /ttl
PUT /ttl ttl=600&refresh=true
PUT /ttl ttl=600&refresh=true&value=x
PUT /ttl refresh=true
PUT /ttl refresh=true&ttl=5&prevIndex=1
PUT /gone ttl=600&refresh=true&prevExist=true
PUT /gone ttl=600&refresh=true
PUT /ttl value=plain
POST /queue value=Job1
POST /queue value=Job2
POST /queue dir=true
POST / value=root
POST /hello2/deep value=x
GET /queue?recursive=true&sorted=true
PUT /dir dir=true
PUT /dir dir=true
PUT /dir value=x
PUT /dir dir=true&ttl=300&prevExist=true
PUT /dir dir=true&value=x&prevExist=true
PUT /dir value=x&prevExist=true
PUT /dir value=x&prevValue=y
GET /dir
DELETE /dir
DELETE /dir?prevIndex=3
DELETE /dir?dir=true
PUT /a/b/c value=1
PUT /a/b/_hidden value=2
PUT /a/_h/x value=3
GET /a?recursive=true
GET /a/b/_hidden
GET /a/_h
GET /a/_h?recursive=true&sorted=true
GET /a
GET /?recursive=true&sorted=true
GET /?sorted=true
DELETE /a/b/c?dir=true
PUT /a/b/c value=1
DELETE /a
DELETE /a?dir=true
DELETE /a?recursive=true
GET /a/b
PUT /cas value=one&prevExist=false
PUT /cas value=one&prevExist=false
PUT /cas value=one&prevExist=false&prevValue=one
PUT /cas value=two&prevExist=true
PUT /none value=two&prevExist=true
PUT /cas?prevValue=one value=three
PUT /cas?prevIndex=1 value=three
PUT /cas?prevIndex=1&prevValue=zz value=three
PUT /cas?prevValue=two value=three
PUT /cas?prevValue= value=three
PUT /cas?prevIndex=0 value=four
PUT /cas?prevIndex=x value=four
PUT /cas?prevIndex=-1 value=four
PUT /none?prevValue=a value=four
PUT /cas?prevValue=four&prevExist=true value=five
DELETE /cas?prevValue=wrong
DELETE /cas?prevIndex=2
DELETE /none?prevIndex=2
DELETE /cas?prevValue=five
PUT / value=x
PUT / dir=true
PUT / value=x&prevExist=true
PUT / value=x&prevExist=false
PUT / value=x&prevValue=z
DELETE /
DELETE /?recursive=true
DELETE /?prevValue=z
DELETE /?prevIndex=4
PUT /silent value=x&noValueOnSuccess=true
PUT /silent value=x&noValueOnSuccess=maybe
DELETE /silent?noValueOnSuccess=true
GET /?recursive=maybe
GET /?sorted=2
GET /?wait=maybe
GET /?dir=x
GET /?quorum=x
GET /?stream=x
GET /?recursive=T&sorted=1
GET /?waitIndex=x&wait=true
PUT /x wait=true
PUT /x ttl=abc
PUT /x ttl=-5
PUT /x ttl=1.5
PUT /x prevExist=maybe
PUT /x refresh=maybe
PUT /x prevExist=
PUT /x value=%zz
GET /x?value=%zz
PATCH /x
PUT /x value=a%2Fb
PUT /x%2Fy value=below
PUT /%C3%BC/%20 value=1
GET /%C3%BC?recursive=true
GET /nothing?wait=true&quorum=true
GET /queue?wait=true&waitIndex=1
GET /queue?wait=true&waitIndex=1&recursive=true
GET /a/b/c?wait=true&waitIndex=25
GET /?wait=true&waitIndex=9&recursive=true
GET /ttl?wait=true&waitIndex=12
POST /late/deep value=x&ttl=700
GET /late?recursive=true
"""


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[Server, Server]]:
    with (
        running(PYKVD, ["--enable-v2", "--bcrypt-cost=4"]) as ours,
        running(ETCD, ["--enable-v2"]) as etcd,
    ):
        yield ours, etcd


def test_v2_key_requests_get_the_same_responses_as_from_etcd(
    servers: tuple[Server, Server],
) -> None:
    different = []
    for line in KEYS.strip().splitlines():
        method, path, form = (line + " ").split(" ", 2)
        ours, theirs = (
            comparable(ask(server, method, "/v2/keys" + path, form.strip())) for server in servers
        )
        if ours != theirs:
            different.append(f"{line}\n  pykvd {ours}\n  etcd  {theirs}")
    assert not different, "\n".join(different)


#: What clients wait for; each watches through all of CHANGES.
WATCHES = """
/s?wait=true&stream=true&recursive=true
/s/a?wait=true&stream=true
/s/a?wait=true
/s/t?wait=true&stream=true
/s/d/x?wait=true&stream=true
/s/d/none?wait=true&stream=true
/s?wait=true&stream=true
/s/_h?wait=true&stream=true&recursive=true
/s/t?wait=true&recursive=true
/s/late?wait=true&waitIndex=9999999
"""
CHANGES = """
PUT /s/a value=4
PUT /s/t value=4&ttl=1
PUT /s/t ttl=1&refresh=true&prevExist=true
PUT /s/_h value=h
PUT /s/d/x value=h
"""


def watched(server: Server) -> dict[str, list[str]]:
    """What each watch has received when all changes are made and the TTL is over."""
    watches = {path: Watch(server, "/v2/keys" + path) for path in WATCHES.split()}
    with Watch(server, "/v2/keys/?wait=true&stream=true&recursive=true") as everything:
        for line in CHANGES.strip().splitlines():
            method, path, form = line.split()
            ask(server, method, "/v2/keys" + path, form)
        while '"expire"' not in everything.line():
            pass
        ask(server, "DELETE", "/v2/keys/s?recursive=true")
    seen = {path: watch.rest() for path, watch in watches.items()}
    for watch in watches.values():
        watch.close()
    return seen


def test_v2_watches_get_the_same_events_as_from_etcd(servers: tuple[Server, Server]) -> None:
    ours, theirs = map(watched, servers)
    assert ours == theirs
    assert len(ours["/s?wait=true&stream=true&recursive=true"]) == 6


#: Method, path and JSON, on users and roles while authentication is off.
USERS = """
GET /enable
GET /users
GET /roles
GET /users/u1
GET /roles/r1
PUT /users/u1 {"user":"u1"}
PUT /users/u1 {"user":"other","password":"p"}
PUT /users/u1 nonsense
PUT /users/u1 {"user":"u1","password":"p1"}
PUT /users/u1 {"user":"u1","password":"p2"}
PUT /users/u1 {"user":"u1"}
PUT /users/u2 {"user":"u2","password":"p1","roles":["r1"]}
PUT /users/u3 {"user":"u3","grant":["r1"]}
PUT /roles/r1 {"role":"r1"}
PUT /roles/r1 {"role":"r1"}
PUT /roles/r1 {"role":"r1","grant":{"kv":{"read":["/a/*"],"write":["/a/*"]}}}
PUT /roles/r1 {"role":"r1","grant":{"kv":{"read":["/a/*"]}}}
PUT /roles/r1 {"role":"r1","revoke":{"kv":{"read":["/none"]}}}
PUT /roles/r1 {"role":"r1","revoke":{"kv":{"read":["/a/*"]}}}
PUT /roles/r2 {"role":"r2","grant":{"kv":{"read":["/a/*"]}}}
PUT /roles/r2 {"role":"r2","permissions":{"kv":{"read":["/b"],"write":["/b"]}}}
PUT /roles/root {"role":"root"}
DELETE /roles/root
DELETE /roles/none
PUT /users/u1 {"user":"u1","grant":["r1"]}
PUT /users/u1 {"user":"u1","grant":["r1"]}
PUT /users/u1 {"user":"u1","revoke":["r2"]}
GET /users/u1
GET /users
GET /roles
GET /roles/r2
GET /roles/r2/x
POST /roles/r2 {}
POST /users {}
DELETE /users/none
DELETE /users/u2
DELETE /roles/r2
DELETE /enable
PUT /enable
PUT /users/root {"user":"root","password":"top"}
PUT /roles/guest {"role":"guest","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}
(only v2 auth)
PUT /enable
GET /enable
GET /users
"""
#: Method, path and login, while it is on.
RIGHTS = """
GET /keys/a -
PUT /keys/a/x -
GET /auth/users root:top
GET /auth/users root:wrong
GET /auth/users u1:p2
GET /keys/a u1:p2
PUT /keys/a/x u1:p2
PUT /keys/b u1:p2
GET /keys/b u1:wrong
GET /keys/b nobody:x
PUT /keys/b root:top
DELETE /members/1 u1:p2
DELETE /members/1 root:top
DELETE /auth/users/root root:top
DELETE /auth/roles/guest root:top
GET /keys/a -
PUT /keys/a/x -
DELETE /auth/enable -
DELETE /auth/enable root:top
GET /auth/roles/guest -
"""


def test_v2_user_and_permission_requests_get_the_same_responses_as_from_etcd(
    servers: tuple[Server, Server],
) -> None:
    different = []
    for line in USERS.strip().splitlines():
        if line == "(only v2 auth)":
            # etcd enables v2 auth alone. pykvd refuses that, but serves a store that has it.
            assert ask(servers[1], "PUT", "/v2/auth/enable", "").status == 200
            with pykvd.Client(servers[0].endpoint, timeout=60) as client:
                client.put(V2_ENABLED, "true")
            continue
        method, path, body = (line + "  ").split(" ", 2)
        different += differences(servers, line, method, "/v2/auth" + path, body.strip(), JSON)
    for line in RIGHTS.strip().splitlines():
        method, path, login = line.split()
        headers = {} if login == "-" else basic(login)
        different += differences(servers, line, method, "/v2" + path, "", headers)
    assert not different, "\n".join(different)


MEMBERS = """
GET /members/none
HEAD /members
DELETE /members
PUT /members
DELETE /members/1234
DELETE /members/xyz
POST /members {"peerURLs":["bogus"]}
POST /members {"peerURLs":[]}
POST /members {}
PUT /members/1234 {"peerURLs":["http://127.0.0.1:1"]}
POST /machines
POST /stats/self
POST /stats/store
POST /stats/leader
GET /stats/none
GET /none
GET /auth
"""


def test_v2_member_requests_and_unknown_paths_get_the_same_responses_as_from_etcd(
    servers: tuple[Server, Server],
) -> None:
    different = []
    for line in MEMBERS.strip().splitlines():
        method, path, body = (line + "  ").split(" ", 2)
        different += differences(servers, line, method, "/v2" + path, body.strip(), JSON)
    assert not different, "\n".join(different)


def test_v2_members_and_statistics_have_the_same_json_shape_as_etcds(
    servers: tuple[Server, Server],
) -> None:
    for path in ("members", "members/leader", "stats/self", "stats/store", "stats/leader"):
        ours, theirs = (shape(ask(server, "GET", f"/v2/{path}").fields) for server in servers)
        assert ours == theirs, path
    for server in servers:
        assert ask(server, "GET", "/v2/machines").text == server.url


def shape(value: Any) -> Any:
    """Names and types, without the values."""
    if isinstance(value, dict):
        return {name: shape(each) for name, each in value.items()}
    return [shape(each) for each in value] if isinstance(value, list) else type(value)


def basic(login: str) -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()}


def differences(
    servers: tuple[Server, Server],
    line: str,
    method: str,
    path: str,
    body: str,
    headers: dict[str, str],
) -> list[str]:
    ours, theirs = (ask(server, method, path, body, headers) for server in servers)
    # Users are v2 keys in etcd and use indexes; here they do not.
    ours, theirs = (
        comparable(each)._replace(index="", text=INDEX.sub("", comparable(each).text))
        for each in (ours, theirs)
    )
    return [] if ours == theirs else [f"{line}\n  pykvd {ours}\n  etcd  {theirs}"]
