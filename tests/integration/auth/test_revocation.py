"""Every entrance against every way of losing access: open calls end, and new ones are refused.

`test_every_way` has the table of HTTP routes, and `tests/unit/api/v2` the losses of v2 users.
"""

import queue
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import grpc
import pytest

from pykvd.api.v3.auth import CHANGES
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb import v3election_pb2 as election
from tests.harness import PYKVD, Client, Failure, methods, wait_until
from tests.harness.certificates import CertificateAuthority
from tests.harness.json_channel import replies
from tests.harness.rpc import TIMEOUT
from tests.harness.ways import Entrance, Way, entrance
from tests.integration.auth import accounts
from tests.integration.auth.certified import Certified
from tests.integration.auth.routes import has_route, is_outside
from tests.integration.auth.rpc_table import OPEN, ROWS
from tests.integration.auth.served import served_paths
from tests.integration.tls.processes import key_flags, secure
from tests.unit.api.v3.open_streams import DOWNLOADS
from tests.unit.api.v3.secured import METHODS

ENTRANCES = [
    *((way, "token") for way in Way),
    (Way.MEMBER, "jwt"),
    (Way.PROXY, "jwt"),
    (Way.MEMBER, "certificate"),
    (Way.WORKERS, "certificate"),
]
DENIED, INVALID, EMPTY = "permission denied", "invalid auth token", "user name is empty"
OLD = "revision of auth store is old"
REFUSALS = (DENIED, INVALID, EMPTY, OLD, "user name not found")
USER = "bob"
KEYS = {"key": b"a", "range_end": b"z"}
DELETE = methods.USER_DELETE, {"name": USER}
ADD = [
    (methods.USER_ADD, {"name": USER, "password": "pw"}),
    (methods.USER_GRANT_ROLE, {"user": USER, "role": USER}),
]


def granting(kind):
    return methods.ROLE_GRANT, {"name": USER, "perm": KEYS | {"permType": kind}}


#: What root does, why open calls end, and which credentials are worthless afterwards.
LOSSES = {
    "user deleted": ([DELETE], DENIED, "token jwt certificate"),
    "user made again": ([DELETE, *ADD], DENIED, "token jwt"),
    "new password": (
        [(methods.USER_CHANGE_PASSWORD, {"name": USER, "password": "new"})],
        INVALID,
        "token jwt",
    ),
    "role revoked": ([(methods.USER_REVOKE_ROLE, {"name": USER, "role": USER})], DENIED, ""),
    "role deleted": ([(methods.ROLE_DELETE, {"role": USER})], DENIED, ""),
    "permission revoked": ([(methods.ROLE_REVOKE, {"role": USER} | KEYS)], DENIED, ""),
    "write only": ([granting("WRITE")], DENIED, ""),
    "auth enabled": ([(methods.AUTH_ENABLE, {})], EMPTY, "token jwt"),
}
WATCH, OBSERVE = "/etcdserverpb.Watch/Watch", "/v3electionpb.Election/Observe"
RENEW = "/etcdserverpb.Lease/LeaseKeepAlive"
TOP = methods.Method("/pykvdpb.Overview/Top", pb.TopRequest, pb.TopResponse)
NAME, HOLDER = b"lock", b"lock/holder"


class Scene:
    """A lock that root holds. Methods that open a call return a function for its next outcome."""

    def __init__(self, site, stack):
        self.way_in, self.credential, connect, self._admin = site
        self._stack = stack
        self._pool = stack.enter_context(ThreadPoolExecutor())
        self.client = stack.enter_context(connect())
        self.root(methods.AUTH_DISABLE)
        self.root(methods.DELETE, key=b"\0", range_end=b"\0")
        for method, fields in DELETE, (methods.ROLE_DELETE, {"role": USER}):
            self._admin.attempt(method, method.request(**fields))  # those of an earlier test
        self.change([(methods.ROLE_ADD, {"name": USER}), granting("READWRITE"), *ADD])
        self.holder = self.way_in.prefix + HOLDER
        self.root(methods.PUT, key=self.holder)
        stack.callback(self.root, methods.DELETE, key=b"\0", range_end=b"\0")

    def root(self, method, **fields):
        enabled = self._admin.call(methods.AUTH_STATUS).enabled
        who = accounts.as_root(self._admin) if enabled else ()
        return self._admin.call(method, method.request(**fields), who)

    def change(self, steps):
        for method, fields in steps:
            self.root(method, **fields)

    def _stream(self, path, request, reply, who):
        requests = queue.SimpleQueue()
        requests.put(request)
        if self.way_in.way is Way.JSON:
            responses = replies(path, self.client.channel.post(path, [request], who))
            self._stack.callback(responses.close)
        else:
            call = self.client.channel.stream_stream(
                path, type(request).SerializeToString, reply.FromString
            )
            responses = call(iter(requests.get, None), metadata=who, timeout=TIMEOUT)
            self._stack.callback(requests.put, None)
        assert outcome(responses.__next__) == "answered"
        return partial(requests.put, request), partial(outcome, responses.__next__)

    def watch(self, who):
        request = rpc.WatchRequest(create_request={"key": HOLDER, "prev_kv": True})
        return self._stream(WATCH, request, rpc.WatchResponse, who)[1]

    def observe(self, who):
        request = election.LeaderRequest(name=NAME)
        return self._stream(OBSERVE, request, election.LeaderResponse, who)[1]

    def renew(self, who):
        request = rpc.LeaseKeepAliveRequest(ID=self.root(methods.GRANT, TTL=600).ID)
        self.root(methods.PUT, key=self.way_in.prefix + b"leased", lease=request.ID)
        if self.way_in.way in {Way.JSON, Way.WEBSOCKET}:  # these channels send all requests at once
            return partial(outcome, lambda: list(self.client.keep_alive([request], who)))
        send, receive = self._stream(RENEW, request, rpc.LeaseKeepAliveResponse, who)
        return lambda: send() or receive()

    def contend(self, who, method):
        call = partial(self.client.call, method, method.request(name=NAME), who)
        return self._pool.submit(outcome, call).result

    def wait_for_watches(self, count):
        def watches():
            return sum(row.watches for row in self.root(TOP, milliseconds=1).rows)

        wait_until(lambda: watches() == count, f"{count} watches at the member")


def outcome(receive):
    """Why a call has ended, or that it has got a message."""
    try:
        reason = getattr(receive(), "cancel_reason", "")
    except grpc.RpcError as error:
        reason = Failure.of(error).text
    return reason.rpartition("etcdserver: ")[2] or "answered"


#: Calls that wait for events.
WAITING = {
    WATCH: Scene.watch,
    OBSERVE: Scene.observe,
    methods.LOCK.path: partial(Scene.contend, method=methods.LOCK),
    methods.CAMPAIGN.path: partial(Scene.contend, method=methods.CAMPAIGN),
}


@pytest.fixture(scope="module", params=ENTRANCES, ids="-".join)
def site(request, tmp_path_factory):
    (way, credential), home = request.param, tmp_path_factory.mktemp("site")
    flags = [*accounts.FLAGS]
    if credential == "jwt":
        (home / "secret").write_text("s" * 64)
        flags.append(f"--auth-token=jwt,priv-key={home}/secret,sign-method=HS256")
    with ExitStack() as stack:
        if credential == "certificate":
            ca = CertificateAuthority(home)
            flags += [*key_flags(ca.issue("server")), f"--trusted-ca-file={ca.file}"]
            flags += ["--client-cert-auth", f"--workers={int(way is Way.WORKERS)}"]
            server = stack.enter_context(secure(*flags))
            stack.callback(server.stop)
            pairs = {name: ca.issue(name, common_name=name) for name in ("root", USER)}
            certified = Certified(server, ca, pairs)
            way_in = Entrance(way, server, server.endpoint)
            connect, admin = partial(certified.client, USER), certified.client("root")
        else:
            way_in = stack.enter_context(entrance(PYKVD, way, flags))
            connect, admin = way_in.connect, Client(way_in.server.endpoint)
        admin = stack.enter_context(admin)
        accounts.enable_auth(admin)
        yield way_in, credential, connect, admin


@pytest.fixture
def scene(site):
    with ExitStack() as stack:
        yield Scene(site, stack)


@pytest.mark.parametrize("loss", LOSSES)
def test_losing_access_ends_open_calls_and_refuses_new_calls(scene, loss):
    steps, reason, worthless = LOSSES[loss]
    is_certified, is_worthless = scene.credential == "certificate", scene.credential in worthless
    who, of_others = (), []
    scene.wait_for_watches(0)
    if loss != "auth enabled":
        scene.root(methods.AUTH_ENABLE)
        who = () if is_certified else accounts.log_in(scene.client, USER, "pw")
        # First, so that a proxy has an equal watch to share.
        of_others.append(scene.watch(accounts.as_root(scene.client)))
    calls = [start(scene, who) for start in WAITING.values()]
    renewal = scene.renew(who)
    is_proxied = scene.way_in.endpoint != scene.way_in.server.endpoint
    of_cache = is_proxied and loss == "auth enabled"
    scene.wait_for_watches(len(calls) + len(of_others) + of_cache)

    scene.change(steps)
    scene.root(methods.PUT, key=scene.holder, value=b"new secret")
    assert all(each() == "answered" for each in of_others)
    if is_certified and reason != DENIED:  # it is a login, and needs no password
        assert [each() for each in (*calls[:2], renewal)] == ["answered"] * 3
        return
    # A proxy tries to resume, and reports why that fails.
    reasons = {reason, OLD} if is_proxied and scene.credential == "jwt" else {reason}
    for path, call in zip(WAITING, calls, strict=True):
        assert call() in reasons, path
    may_write = loss in {"write only", "user made again"} and scene.credential != "jwt"
    assert renewal() in (("answered",) if may_write and not is_worthless else REFUSALS)
    if is_worthless:
        assert_all_refused(scene, who)


def assert_all_refused(scene, who):
    way = scene.way_in.way
    for row in ROWS:
        needs_login = row.nobody and EMPTY in row.nobody.text
        if needs_login and has_route(way, row) and not is_outside(way, row):
            refusal = row.act(scene.client, who)
            lists_alarms = row.path == methods.ALARM.path and row.expected is None
            if lists_alarms and scene.credential == "certificate":  # as a probe's does
                assert refusal is None
                continue
            assert refusal, row.path
            assert refusal.text.endswith(REFUSALS), row.path


def test_the_revocation_tables_list_every_rpc_stream_and_auth_change():
    """A new method, stream or change of auth has to be added here; a new `Way` is tried at once."""
    assert {row.path for row in ROWS} == served_paths() - OPEN
    streams = {
        f"/{method.containing_service.full_name}/{method.name}"
        for name, method in METHODS.items()
        if method.server_streaming and name not in DOWNLOADS
    }
    assert streams - OPEN <= {*WAITING, RENEW}
    tried = {method.name for steps, _, _ in LOSSES.values() for method, _ in steps}
    assert {*CHANGES, "AuthDisable"} - tried == {"AuthDisable", "RoleAdd"}
