"""Watches and mirrors report the loss of access, and go on where a login is enough."""

import shutil
import subprocess
from contextlib import ExitStack

import pytest

import pykvd
from pykvd.client import errors
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, WatchStream, methods, wait_until
from tests.harness.ways import Way, entrance
from tests.integration.auth.accounts import log_in


def add_users(root, *names):
    for name in names:
        root.auth.add_user(name, "pw")
        root.auth.add_role(name)
        root.auth.grant_role(name, name)
        for key in ("lost", "kept"):
            root.auth.grant_permission(name, "read", key, prefix=True)


@pytest.fixture(params=[Way.MEMBER, Way.PROXY])
def endpoint(request):
    with entrance(PYKVD, request.param, ["--bcrypt-cost=4"]) as way_in:
        yield way_in.endpoint


def test_watches_and_mirrors_fail_when_their_user_loses_access(endpoint, make):
    root, ann = (make(endpoint, user=name, password="pw") for name in ("root", "ann"))
    add_users(root, "root", "ann")
    with (
        make(endpoint).watch("lost") as anonymous,
        ann.watch("lost") as lost,
        ann.watch("kept") as kept,
        ann.mirror("lost") as mirror,
    ):
        root.auth.enable()
        root.put("lost", "allowed")
        with pytest.raises(errors.UserEmpty):
            anonymous.get(timeout=60)
        assert lost.get(timeout=60).value == b"allowed"
        wait_until(lambda: mirror.snapshot() and not mirror.stale, "the mirror to go on")

        root.auth.revoke_permission("ann", "lost", prefix=True)
        root.put("lost", "secret")
        root.put("kept", "allowed")
        with pytest.raises(errors.PermissionDenied):
            lost.get(timeout=60)
        assert kept.get(timeout=60).value == b"allowed"
        wait_until(lambda: isinstance(mirror.failure, errors.PermissionDenied), "its failure")
        assert (mirror.stale, mirror.snapshot()) == (True, {"": b"allowed"})

        root.auth.change_password("ann", "other")
        root.put("kept", "secret")
        with pytest.raises(errors.AuthFailed):
            kept.get(timeout=60)


@pytest.mark.long
def test_a_denied_renewal_of_one_lease_does_not_end_the_clients_other_leases(make, caplog):
    with pykvd.serve_cluster(3, pykvd.Config(bcrypt_cost=4)) as cluster:
        # A follower drops the answers that it still owes when it refuses a renewal.
        follower = next(each for each in cluster if each is not cluster.leader())
        root, ann = (make(follower.endpoint, user=name, password="pw") for name in ("root", "ann"))
        add_users(root, "root", "ann")
        root.auth.grant_permission("ann", "readwrite", "kept", prefix=True)
        root.auth.enable()
        leases = {"kept1": ann.lease(3), "lost": ann.lease(6), "kept2": ann.lease(3)}
        for key, lease in leases.items():
            root.put(key, "", lease=lease.id)
            lease.keep_alive()
        wait_until(lambda: "is lost" in caplog.text, "the end of a lease")
        assert [key for key, lease in leases.items() if lease.lost.is_set()] == ["lost"]
        assert "may not write all of its keys" in caplog.text
        assert root.count("kept", prefix=True) == 2


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")
def test_the_go_client_learns_why_its_watch_has_ended(endpoint):
    with pykvd.Client(endpoint, user="root", password="pw") as root:
        add_users(root, "root", "ann")
        root.auth.enable()
        root.put("lost", "allowed")
        command = f"timeout 60 etcdctl --endpoints={endpoint} --user=ann:pw watch --rev=1 lost"
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(command.split(), **pipes) as watch:
            assert "allowed\n" in watch.stdout
            root.auth.revoke_permission("ann", "lost", prefix=True)
            root.put("lost", "secret")
            said = watch.stdout.read()
    assert "permission denied" in said
    assert "secret" not in said


def test_a_watch_ends_when_its_member_learns_of_a_revocation_by_snapshot(caplog):
    caplog.set_level("INFO", "pykvd")
    config = pykvd.Config(bcrypt_cost=4, snapshot_count=10, snapshot_catchup_entries=2)
    with pykvd.serve_cluster(3, config) as cluster, ExitStack() as stack:
        leader = cluster.leader()
        late, other = (each for each in cluster if each is not leader)
        root = pykvd.Client(leader.endpoint, user="root", password="pw", timeout=60)
        stack.enter_context(root)
        add_users(root, "root", "revoked", "again", "untouched")
        root.auth.enable()
        client = stack.enter_context(Client(late.endpoint))
        revoked, again, untouched = streams = [
            stack.enter_context(WatchStream(client, log_in(client, name, "pw")))
            for name in ("revoked", "again", "untouched")
        ]
        for each in streams:
            assert not each.create(rpc.WatchCreateRequest(key=b"lost")).canceled
        cluster.partition([leader, other])
        root.auth.revoke_role("revoked", "revoked")
        root.auth.delete_user("again")
        root.auth.add_user("again", "pw")
        root.auth.grant_role("again", "again")
        for _ in range(3):
            for _ in range(20):
                root.put("lost", "secret")
            for each in (leader, other):  # commits the store, so that the log can be cut
                with Client(each.endpoint) as direct:
                    direct.call(methods.HASH, None, log_in(direct, "root", "pw"))
        cluster.heal()
        untouched.wait(lambda: len(untouched.events(0)) == 60, "all events")
        wait_until(lambda: "installed a snapshot" in caplog.text, "the line of the log")
        revoked.wait(lambda: revoked.canceled(0) or revoked.events(0), "the end of the watch")
        again.wait(lambda: again.failure or again.events(0), "the end of the stream")
        assert revoked.events(0) == again.events(0) == []
