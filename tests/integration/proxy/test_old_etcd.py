"""A proxy in front of Debian's etcd, which reports progress before a watch has caught up."""

import pytest

import pykvd
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import ETCD, Client, Failure, WatchStream, methods, running
from tests.harness.ways import grpc_proxy

pytestmark = pytest.mark.etcd


@pytest.mark.parametrize("writes", [2, 2500], ids=["one batch", "three batches"])
def test_a_progress_request_on_a_watch_that_is_catching_up_loses_no_events(tmp_path, writes):
    with (
        running(ETCD) as server,
        grpc_proxy(tmp_path, f"--endpoints={server.endpoint}") as proxy,
        Client(proxy) as client,
    ):
        puts = [rpc.PutRequest(key=b"k")] * writes + [rpc.PutRequest(key=b"other")]
        *made, last = [client.call(methods.PUT, put).header.revision for put in puts]
        for _ in range(3):
            with WatchStream(client) as stream:
                stream.create(rpc.WatchCreateRequest(key=b"k", start_revision=1))
                stream.ask_progress()
                stream.wait(stream.progress, "a report")
                assert [event.kv.mod_revision for event in stream.events(0)] == made
                assert stream.responses[-1].header.revision == last


def test_a_proxied_watch_on_old_etcd_still_reports_progress_after_its_token_is_invalidated(
    tmp_path,
):
    with (
        running(ETCD, ["--bcrypt-cost=4"]) as server,
        grpc_proxy(tmp_path, f"--endpoints={server.endpoint}") as proxy,
        pykvd.Client(server.endpoint, user="root", password="secret", timeout=60) as root,
        Client(proxy) as client,
    ):
        enable_auth(server.endpoint)
        root.auth.add_user("reader", "old")
        root.auth.grant_role("reader", "root")
        login = rpc.AuthenticateRequest(name="reader", password="old")
        token = (("token", client.call(methods.AUTHENTICATE, login).token),)
        with WatchStream(client, token) as stream:
            stream.create(rpc.WatchCreateRequest(key=b"k"))
            root.auth.change_password("reader", "new")  # ends the token, as its expiry does
            assert isinstance(
                client.attempt(methods.RANGE, rpc.RangeRequest(key=b"k"), token), Failure
            )
            for _ in range(3):
                revision = root.put("k", "v").revision
                assert report_after(stream, revision) == revision


def report_after(stream, revision):
    """Wait for the event of a revision; returns the revision of a progress report after it."""

    def has_event():
        return any(event.kv.mod_revision == revision for event in stream.events(0))

    stream.wait(lambda: stream.failure or has_event(), "the event")
    earlier = len(stream.progress())
    stream.ask_progress()
    stream.wait(lambda: stream.failure or len(stream.progress()) > earlier, "a report")
    assert stream.failure is None
    return stream.progress()[-1].header.revision


def enable_auth(endpoint):
    with pykvd.Client(endpoint, timeout=60) as client:
        client.auth.add_user("root", "secret")
        client.auth.add_role("root")
        client.auth.grant_role("root", "root")
        client.auth.enable()
