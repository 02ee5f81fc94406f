"""The table of `rpc_table`, and one of HTTP routes, for every way in and every identity.

Each is tried while it has all rights, and again after they were taken away.
"""

import base64
import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import pykvd
from pykvd.api.gateway.routes import OLD_PREFIXES, PREFIX, ROUTES
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.pages import ProxyPages
from tests.harness import PYKVD, Client, Failure, WatchStream, methods
from tests.harness.json_channel import PATHS, JsonChannel
from tests.harness.ways import Entrance, Way, entrance
from tests.integration.auth.accounts import (
    FLAGS,
    ROOT,
    ROOT_PASSWORD,
    add_user,
    as_ann,
    as_root,
    change_password,
    enable_auth,
    grant_role,
    log_in,
)
from tests.integration.auth.routes import has_route, is_outside
from tests.integration.auth.rpc_table import (
    DENIED,
    INVALID_TOKEN,
    KEY,
    ROWS,
    USER_EMPTY,
    VOTE,
)
from tests.integration.v2.exchanges import JSON, ask

REFUSALS = {each.text for each in (DENIED, INVALID_TOKEN, USER_EMPTY)}


class Table:
    """Runs the rows through one way; `member` is a direct connection."""

    def __init__(self, way_in: Entrance, client: Client, member: Client) -> None:
        self.way_in, self.client, self.member = way_in, client, member
        self.rows = [row for row in ROWS if has_route(way_in.way, row)]

    def check(self, who, column: str, client: Client | None = None) -> None:
        """Each row must have the outcome of a column."""
        for row in self.rows:
            outcome = row.act(client or self.client, who)
            if is_outside(self.way_in.way, row):
                assert outcome.code == "PERMISSION_DENIED"
                assert "outside the namespace" in outcome.text
            else:
                assert outcome == getattr(row, column), (row.path, column)

    def check_allowed(self, who) -> None:
        """No row may be refused for lack of rights. What a row changes is undone."""
        for row in self.rows:
            if row.path in {methods.AUTH_ENABLE.path, methods.AUTH_DISABLE.path}:
                continue  # they end the tokens; the caller tries them last
            vote = rpc.PutRequest(key=self.way_in.prefix + VOTE + b"/1")
            self.member.call(methods.PUT, vote, who)
            outcome = row.act(self.client, who) or Failure("OK", "")
            assert outcome.text not in REFUSALS, row.path
            assert outcome.code != "UNIMPLEMENTED", row.path
            assert ("outside the namespace" in outcome.text) == is_outside(self.way_in.way, row)
            everything = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
            self.member.call(methods.DELETE, everything, who)
            off = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, alarm=rpc.NOSPACE)
            self.member.call(methods.ALARM, off, who)


@pytest.fixture(scope="module", params=Way)
def way_in(request: pytest.FixtureRequest) -> Iterator[Entrance]:
    flags = (*FLAGS, "--enable-v2", "--discovery-service", "--enable-pprof")
    with entrance(PYKVD, request.param, flags) as way_in:
        yield way_in


def test_every_rpc_enforces_permissions_directly_and_through_gateways_and_proxies(
    way_in: Entrance,
) -> None:
    with (
        way_in.connect() as client,
        Client(way_in.server.endpoint) as member,
        WatchStream(client) as anonymous,
    ):
        table = Table(way_in, client, member)
        # These watches stay open, so that a proxy has equal ones to share.
        anonymous.create(rpc.WatchCreateRequest(key=KEY))
        table.check_allowed(())
        enable_auth(member)
        root = as_root(member)
        table.check((), "nobody")
        table.check((("token", "junk"),), "bad_token")
        table.check(as_ann(client), "expected")
        if way_in.way is Way.JSON:
            check_other_routes(table)
        add_user(member, "bob", "pw", root)
        grant_role(member, "bob", ROOT, root)
        bob = log_in(client, "bob", "pw")
        with WatchStream(client, bob) as watching:
            assert not watching.create(rpc.WatchCreateRequest(key=KEY)).canceled
            table.check_allowed(bob)
            revoke = rpc.AuthUserRevokeRoleRequest(name="bob", role=ROOT)
            member.call(methods.USER_REVOKE_ROLE, revoke, root)
            table.check(bob, "expected")
            change_password(member, "bob", "new", root)
            table.check(bob, "bad_token")
            bob = log_in(client, "bob", "new")
            member.call(methods.USER_DELETE, rpc.AuthUserDeleteRequest(name="bob"), root)
            table.check(bob, "bad_token")
        (member if way_in.prefix else client).call(methods.AUTH_ENABLE, None, root)


def check_other_routes(table: Table) -> None:
    """Second names of methods, and the prefixes of older releases."""
    last = {f"/{service}/{name}": path for path, (service, name) in ROUTES.items()}
    for prefix in (PREFIX, *OLD_PREFIXES):
        routes = {method: path.replace(PREFIX, prefix) for method, path in last.items()}
        with Client(table.client.endpoint) as client:
            client.channel.close()
            client.channel = JsonChannel(table.client.endpoint, routes)
            table.check((), "nobody", client)


ALL_ROUTES = pykvd.Config(
    enable_v2=True, discovery_service=True, enable_pprof=True, listen_peer_urls=()
)
#: HTTP routes beside the gateway's that need no login, by their beginning. None shows a key; a
#: discovery token is its own credential, and without a login `/doctor` judges only open routes.
OPEN = (
    *("/health", "/livez", "/readyz", "/metrics", "/version", "/openapi.json", "/debug/", "/ui"),
    *("/v2/machines", "/v2/stats/", "/new", "/doctor"),
)
#: The others: a route, a request, and its status for a v2 user with the root role.
GUARDED = (
    ("/v2/keys", "GET /v2/keys", 200),
    ("/v2/keys/", "PUT /v2/keys/a", 201),
    ("/v2/keys/", "GET /v2/keys/a?wait=true&waitIndex=1", 200),
    ("/v2/keys/", "GET /v2/keys/_etcd/registry", 404),
    ("/v2/keys/", "DELETE /v2/keys/a", 200),
    ("/v2/members", "POST /v2/members", 400),
    ("/v2/members/", "DELETE /v2/members/1", 500),  # v3 auth refuses it
    ("/v2/auth/enable", "PUT /v2/auth/enable", 409),
    ("/v2/auth/users", "GET /v2/auth/users", 200),
    ("/v2/auth/users/", "DELETE /v2/auth/users/none", 404),
    ("/v2/auth/roles", "GET /v2/auth/roles", 200),
    ("/v2/auth/roles/", "DELETE /v2/auth/roles/none", 404),
)


def test_guarded_http_routes_refuse_callers_without_the_root_role(way_in: Entrance) -> None:
    def status(line: str, login: str = "", **body: object) -> int:
        basic = {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()}
        headers = JSON | basic if login else JSON
        return ask(way_in, *line.split(), json.dumps(body), headers).status

    def statuses(login: str) -> list[int]:
        return [status(line, login) for _, line, _ in GUARDED]

    with Client(way_in.server.endpoint) as member:
        if not member.call(methods.AUTH_STATUS).enabled:
            enable_auth(member)
    if way_in.endpoint != way_in.server.endpoint:
        assert set(statuses("")) == {404}
        assert status("POST /v3/kv/range") == 404
        assert status("GET /health") == 200
        return
    root = f"{ROOT}:{ROOT_PASSWORD}"
    assert ask(way_in, "GET", "/doctor").fields["complete"] is False
    assert status("GET /v2/keys", root) == 200
    for login in ("", "root:wrong", "ann:pw-of-ann"):
        assert status("GET /v2/keys", login) == status("PUT /v2/keys/a", login) == 401
        assert status("PUT /v2/auth/users/root", login, user=ROOT, password="mine") == 401
    assert status("PUT /v2/auth/users/root", root, user=ROOT, password=ROOT_PASSWORD) == 201
    assert status("PUT /v2/auth/enable") == 401
    assert status("PUT /v2/auth/enable", root) == 200
    assert status("GET /v2/keys") == 401
    assert status("DELETE /v2/auth/roles/guest", root) == 200
    assert status("PUT /v2/auth/users/bob", root, user="bob", password="pw", roles=[ROOT]) == 200
    assert statuses("bob:pw") == [allowed for _, _, allowed in GUARDED]
    assert status("PUT /v2/auth/users/bob", root, user="bob", revoke=[ROOT]) == 200
    for login in ("", "bob:pw", "root:wrong", "ann:pw-of-ann"):
        assert set(statuses(login)) == {401}


def test_debug_routes_show_the_programs_name_and_no_arguments(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    words = ["/opt/shop.py", "--database-url=postgres://app:secret@db", "secret"]
    monkeypatch.setattr(sys, "argv", words)
    monkeypatch.setattr(sys, "orig_argv", ["python", *words])
    with pykvd.serve(ALL_ROUTES, data_dir=tmp_path, port=0) as server:
        for path in ("/debug/vars", "/debug/pprof/cmdline"):
            text = ask(server, "GET", path).text
            assert "shop.py" in text
            assert "secret" not in text


async def test_the_permission_table_lists_every_served_http_route(tmp_path: Path) -> None:
    """A new route has to say who may call it. `test_every_rpc` asks the same of methods."""
    async with pykvd.Server(ALL_ROUTES, data_dir=tmp_path, port=0) as server:
        served = set(server._running.endpoints._made().clients.application._routes)
    prefixes = PREFIX, *OLD_PREFIXES
    gateway = {path.replace(PREFIX, each) for path in (PREFIX, *ROUTES) for each in prefixes}
    others = {path for path in served - gateway if not path.startswith(OPEN)}
    assert others == {"/", *(route for route, _, _ in GUARDED)}
    assert set(PATHS) <= {row.path for row in ROWS}
    of_proxy = set(ProxyPages([], None).server().application._routes)
    assert of_proxy == {"/health", "/metrics", "/proxy/health", "/proxy/metrics"}
