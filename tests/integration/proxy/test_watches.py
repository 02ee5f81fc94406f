"""Watches and other shared work through a proxy when rights end, members restart or clients lag."""

import re
import shutil
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

from pykvd.pb import rpc_pb2 as rpc
from tests.harness import PYKVD, Client, Failure, WatchStream, methods, wait_until
from tests.harness.ways import Entrance, Way, entrance
from tests.integration.auth.accounts import (
    ANN,
    FLAGS,
    OWN,
    SHARED,
    as_ann,
    as_root,
    change_password,
    enable_auth,
)

KEY = OWN + b"key"


class Scene:
    """A member behind a proxy; each watch has a connection of its own."""

    def __init__(self, way_in: Entrance, stack: ExitStack) -> None:
        self.server = way_in.server
        self.connect = way_in.connect
        self._stack = stack
        self.reconnect()

    def reconnect(self) -> None:
        self.member = self._stack.enter_context(Client(self.server.endpoint))

    def watch(self, who=(), key: bytes = KEY, **fields) -> WatchStream:
        client = self._stack.enter_context(self.connect())
        stream = self._stack.enter_context(WatchStream(client, who))
        stream.create(rpc.WatchCreateRequest(key=key, **fields))
        return stream

    def put(self, who=(), key: bytes = KEY, value: bytes = b"") -> int:
        request = rpc.PutRequest(key=key, value=value)
        return self.member.call(methods.PUT, request, who).header.revision

    def wait_for_watchers(self, count: int) -> None:
        def watchers() -> int:
            with urllib.request.urlopen(f"{self.server.url}/metrics") as page:
                return int(re.search(rb"(?m)^\w+_mvcc_watcher_total (\d+)", page.read())[1])

        wait_until(lambda: watchers() == count, f"{count} watchers at the member", pause=0.05)


@pytest.fixture
def scene() -> Iterator[Scene]:
    flags = (*FLAGS, "--watch-progress-notify-interval=100ms")
    with entrance(PYKVD, Way.PROXY, flags) as way_in, ExitStack() as stack:
        yield Scene(way_in, stack)


def revisions(stream: WatchStream, last: int) -> list[int]:
    """The revisions of a stream's events, once it has that of `last`."""
    stream.wait(lambda: any(e.kv.mod_revision == last for e in stream.events(0)), "an event")
    return [event.kv.mod_revision for event in stream.events(0)]


def ending(stream: WatchStream) -> str:
    stream.wait(lambda: stream.failure is not None, "the end of the stream")
    assert stream.failure.code == "UNAVAILABLE"
    return stream.failure.text


def test_the_proxy_checks_permissions_for_a_new_watch_even_if_an_identical_watch_is_open(
    scene: Scene,
) -> None:
    def refusal(who) -> str:
        return scene.watch(who).responses[0].cancel_reason.rpartition("etcdserver: ")[2]

    before_auth = scene.watch()
    enable_auth(scene.member)
    root, ann = as_root(scene.member), as_ann(scene.member)
    assert [refusal(()), refusal(ann), refusal(root)] == ["user name is empty", "", ""]
    scene.wait_for_watchers(2)
    revoke = rpc.AuthUserRevokeRoleRequest(name=ANN, role="app")
    scene.member.call(methods.USER_REVOKE_ROLE, revoke, root)
    assert refusal(ann) == "permission denied"
    change_password(scene.member, ANN, "other", root)
    assert refusal(ann) == "invalid auth token"
    scene.put(root)
    assert ending(before_auth).endswith("user name is empty")
    assert not before_auth.events(0)


def test_progress_requests_still_work_after_another_watch_on_the_stream_loses_permission(
    scene: Scene,
) -> None:
    enable_auth(scene.member)
    stream = scene.watch(as_ann(scene.member))
    stream.create(rpc.WatchCreateRequest(key=SHARED))
    revoke = rpc.AuthRoleRevokePermissionRequest(role="app", key=SHARED)
    scene.member.call(methods.ROLE_REVOKE, revoke, as_root(scene.member))
    stream.wait(lambda: stream.canceled(1), "the end of the watch")
    stream.ask_progress()
    stream.wait(stream.progress, "the answer")


def test_a_proxied_watch_still_gets_progress_responses_after_its_auth_token_expires(
    scene: Scene,
) -> None:
    """The member then refuses to tell the proxy its version."""
    scene.server.stop()
    scene.server.flags += ("--auth-token-ttl=3",)
    scene.server.start()
    scene.reconnect()
    enable_auth(scene.member)
    stream = scene.watch(ann := as_ann(scene.member))

    def has_expired() -> bool:
        return isinstance(scene.member.attempt(methods.STATUS, rpc.StatusRequest(), ann), Failure)

    wait_until(has_expired, "the token's end", pause=5)  # each use renews it
    stream.ask_progress()
    stream.wait(stream.progress, "the answer")


def test_a_shared_watch_resumes_only_for_clients_whose_token_is_still_valid(scene: Scene) -> None:
    enable_auth(scene.member)
    root = as_root(scene.member)
    of_ann, of_root = scene.watch(as_ann(scene.member)), scene.watch(root)
    scene.watch(root)
    scene.wait_for_watchers(2)  # one for each token
    first = scene.put(root)
    assert revisions(of_ann, first) == [first]
    change_password(scene.member, ANN, "other", root)
    scene.server.kill()
    scene.server.start()
    scene.reconnect()
    second = scene.put(as_root(scene.member))
    assert ending(of_ann).startswith("grpc-proxy: the watch cannot be resumed: ")
    assert "invalid auth token" in ending(of_ann)
    assert len(of_ann.events(0)) == 1
    # A simple token may or may not outlive the restart.
    of_root.wait(lambda: of_root.failure or len(of_root.events(0)) == 2, "an event or an error")
    assert of_root.failure or revisions(of_root, second) == [first, second]


def test_proxied_watches_survive_member_restarts_and_end_after_a_restore(scene: Scene) -> None:
    server, copy = scene.server, scene.server.home / "copy"
    watches = [scene.watch(), scene.watch()]
    first = scene.put()
    assert [revisions(each, first) for each in watches] == [[first]] * 2
    server.stop()
    shutil.copytree(server.data, copy)
    server.start()
    scene.wait_for_watchers(1)
    # Resumed watches report progress although nothing was written since.
    wait_until(lambda: watches[0].ask_progress() or watches[0].progress(), "progress", pause=0.1)
    assert watches[0].progress()[0].header.revision == first
    scene.reconnect()
    later = [scene.put() for _ in range(5)]
    assert [revisions(each, later[-1]) for each in watches] == [[first, *later]] * 2

    server.kill()
    shutil.rmtree(server.data)
    copy.rename(server.data)
    server.start()
    for each in watches:
        assert ending(each).endswith(f"went back from revision {later[-1]} to {first}")
    scene.reconnect()
    new = scene.watch()
    assert revisions(new, scene.put()) == [first + 1]


def test_a_new_watch_starts_at_the_current_revision_whatever_other_watches_exist(
    scene: Scene,
) -> None:
    future, notified = scene.watch(start_revision=10**6), scene.watch(progress_notify=True)
    old = scene.watch()
    revision = max(scene.put(key=b"other") for _ in range(3))
    new = scene.watch()
    assert new.responses[0].header.revision == revision
    scene.wait_for_watchers(3)
    notified.wait(lambda: notified.responses[-1].header.revision == revision, "a notification")
    scene.member.call(methods.COMPACT, rpc.CompactionRequest(revision=revision))
    late = scene.watch(start_revision=revision - 1)
    late.wait(lambda: late.canceled(0) is not None, "the compaction")
    assert late.canceled(0).compact_revision == revision
    written = scene.put()
    assert revisions(new, written) == revisions(old, written) == [written]
    assert len(future.responses) == 1


def test_a_slow_watcher_is_split_from_the_shared_watch_and_merged_back_without_loss(
    scene: Scene,
) -> None:
    slow, quick = scene.watch(), scene.watch()
    scene.wait_for_watchers(1)
    slow.pause()
    written = [scene.put(value=bytes(500_000)) for _ in range(60)]
    assert revisions(quick, written[-1]) == written
    slow.ask_progress()
    slow.resume()
    assert revisions(slow, written[-1]) == written
    last = max(n for n, response in enumerate(slow.responses) if response.events)
    assert not any(each.watch_id == -1 for each in slow.responses[:last])
    scene.wait_for_watchers(1)


def test_the_proxy_checks_each_callers_permissions_for_cached_reads_and_lease_keep_alives(
    scene: Scene,
) -> None:
    """Neither the cache nor a shared stream of renewals carries a verdict to another request."""
    enable_auth(scene.member)
    root, ann = as_root(scene.member), as_ann(scene.member)
    for lease, key in ((1, KEY), (2, b"other")):
        scene.member.call(methods.GRANT, rpc.LeaseGrantRequest(ID=lease, TTL=600), root)
        scene.member.call(methods.PUT, rpc.PutRequest(key=key, lease=lease), root)
    with scene.connect() as client, ThreadPoolExecutor(2) as pool:

        def renew(lease: int) -> bool:
            try:
                return all(client.keep_alive([rpc.LeaseKeepAliveRequest(ID=lease)] * 5, ann))
            except grpc.RpcError:
                return False

        assert list(pool.map(renew, [1, 2, 2, 2] * 10)) == [True, False, False, False] * 10
        read = rpc.RangeRequest(key=KEY, serializable=True)
        assert client.call(methods.RANGE, read, ann).count == 1
        change_password(scene.member, ANN, "other", root)
        assert client.attempt(methods.RANGE, read, ann).code == "UNAUTHENTICATED"
