"""Things that live a while and end. Each function takes a `Site`, and leaves it as it was."""

import os
import signal
import socket
import ssl
from contextlib import ExitStack, suppress
from itertools import product

from pykvd.client import EtcdError
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import methods
from tests.harness.wait import wait_until
from tests.integration.retention.callers import (
    PATIENCE_S,
    V2,
    Grpc,
    Http,
    Http2,
    Request,
    WebSocket,
)

_RANGE = Request("/etcdserverpb.KV/Range", rpc.RangeRequest(key=b"k"), b"", is_stream=False)
_WATCH = Request(
    "/etcdserverpb.Watch/Watch", rpc.WatchRequest(create_request={"key": b"k"}), b"", is_stream=True
)
_INSTALLED = "installed a snapshot"
_FAR_WATCH = _WATCH._replace(
    message=rpc.WatchRequest(create_request={"key": b"k", "start_revision": 1 << 60})
)
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_PAGES = b"health", b"readyz", b"metrics", b"version", b"doctor", b"ui/", b"nothing"
#: All that a client sends before it closes its side.
_GREETINGS = (
    *(b"", b"PRI", b"\x16\x03\x01\0\1?", b"nonsense\r\n\r\n", b"GET / HTTP/1.1\r\nHo"),
    *(_PREFACE + bytes(9), _PREFACE + b"\0\0\0\4\0\0\0\0\0"),
)


def _lose_connection(caller, *requests):
    for request in requests:
        assert caller.outcome(caller.start(request))
    caller.start(requests[0], whole=False)
    caller.drop()


def grpc_connections(site):
    """A connection is reset while it has watches and half a request."""
    _lose_connection(Grpc(site.endpoint), _RANGE, _WATCH, _FAR_WATCH)


def http_connections(site):
    """Connections of the other protocols are reset in the same way."""
    for kind in (Http, Http2, WebSocket):
        _lose_connection(kind(site.endpoint), _RANGE, _WATCH)
    _lose_connection(V2(site.endpoint), Request("GET /v2/keys/", "", b"", is_stream=False))


def _connect(endpoint):
    host, _, port = endpoint.rpartition(":")
    return socket.create_connection((host, int(port)), PATIENCE_S)


def _greet(link, greeting):
    with link, suppress(ConnectionError, ssl.SSLError):
        link.sendall(greeting)
        if not greeting.endswith(b"HTTP/1.0\r\n\r\n"):
            link.shutdown(socket.SHUT_WR)
        while link.recv(1 << 16):
            pass


def short_connections(site):
    """Port checks, monitors, and clients of another protocol."""
    for greeting in (*_GREETINGS, *(b"GET /%b HTTP/1.0\r\n\r\n" % page for page in _PAGES)):
        _greet(_connect(site.endpoint), greeting)


def tls_connections(site):
    """Handshakes that succeed, are refused or are given up, of clients and of peers."""
    authority = site.cluster.authority
    contexts = [ssl.create_default_context(cafile=authority.file) for _ in range(3)]
    # A peer's name is looked up. The last context has no certificate.
    for context, host in zip(contexts, ("127.0.0.1", "localhost"), strict=False):
        pair = authority.issue("caller", hosts=[host])
        context.load_cert_chain(pair.cert, pair.key)
    for port, greeting in product((site.member.tls_port, site.member.peer_port), _GREETINGS):
        endpoint = f"127.0.0.1:{port}"
        _greet(_connect(endpoint), greeting)
        for context in contexts:
            _greet(context.wrap_socket(_connect(endpoint), server_hostname="127.0.0.1"), greeting)


def clients(site):
    """A client holds one of everything, and leaves in good order."""
    with site.connect() as client, ExitStack() as stack:
        lease = stack.enter_context(client.lease(600))
        events = stack.enter_context(client.watch("leased"))
        client.put("leased", "", lease=lease)
        events.get(timeout=PATIENCE_S)
        lease.refresh()
        client.queue("queue").put("job")
        for each in (client.lock("lock"), client.election("chief"), client.queue("queue").claim()):
            stack.enter_context(each)


def snapshots(site):
    """One is saved, and one is given up."""
    with site.connect() as client:
        client.maintenance.save_snapshot(site.home / "snapshot")
        with client.maintenance.snapshot() as parts:
            next(iter(parts))


def defragmentations(site):
    """With the compaction before, and a hash afterwards."""
    with site.connect() as client:
        client.compact(client.put("k", "").revision, physical=True)
        client.maintenance.defragment()
        client.maintenance.hash_kv()


def archives(site):
    """The archive gets changes and a snapshot."""
    before = site.archived_snapshots()
    with site.connect() as client:

        def has_another():
            client.put("k", "")
            return site.archived_snapshots() - before

        wait_until(has_another, "a snapshot in the archive", pause=0.1)


def archive_outages(site):
    """The archive cannot be reached until a write has failed."""
    before = site.member.log_text().count("trying again")

    def has_failed():
        site.write()
        return site.member.log_text().count("trying again") > before

    site.link_archive(os.devnull)
    wait_until(has_failed, "a failure of the archive", pause=0.1)
    site.link_archive("volume")
    archives(site)


def leaderships(site):
    """Each member leads, and so writes the archive."""
    for member in reversed(site.founders):
        site.make_leader(member)
        archives(site)


def peers(site):
    """A member is added, gets a snapshot, is killed, comes back, and is removed."""
    new = site.cluster.newcomer(f"new{len(site.cluster.servers)}")
    request = rpc.MemberAddRequest(peerURLs=[new.peer_url], isLearner=True)
    added = site.member.call(methods.MEMBER_ADD, request).member.ID
    for _ in range(2):
        new.kill()
        new.spawn()
        new.wait_ready(site.write())
    site.member.call(methods.MEMBER_REMOVE, rpc.MemberRemoveRequest(ID=added))
    site.cluster.by_name.pop(new.name).kill()


def partitions(site):
    """A follower cannot be reached, falls behind the leader's log, and gets a snapshot."""
    follower = site.founders[-1]
    before = follower.messages().count(_INSTALLED)

    def needs_snapshot():
        site.is_cut = True
        defragmentations(site)
        archives(site)
        site.is_cut = False
        follower.wait_ready(site.write())
        return follower.messages().count(_INSTALLED) > before

    wait_until(needs_snapshot, "a snapshot from the leader")


def lost_workers(site):
    """A worker is killed while it has a watch, and is replaced."""
    with site.connect() as client, client.watch("k") as events:
        before = site.probes.pids
        os.kill(site.worker, signal.SIGKILL)
        wait_until(lambda: len(site.probes.pids) > len(before), "another worker")
        (site.worker,) = {*site.probes.pids} - {*before}
        site.write()
        events.get(timeout=PATIENCE_S)


def lost_members(site):
    """The member behind a proxy is killed while it is watched, refuses a while, and comes back."""
    with site.connect() as client, client.watch("k") as events, client.lease(600) as lease:
        lease.refresh()
        site.member.kill()
        with suppress(EtcdError):
            client.get("k", timeout=0.3)
        site.member.start()
        client.put("k", "")
        events.get(timeout=PATIENCE_S)
