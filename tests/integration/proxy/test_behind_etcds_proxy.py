"""Watches behind etcd's grpc-proxy, which confirms out of order and drops progress requests."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack

import pytest

import pykvd
from pykvd.client import errors
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import ETCD, PYKVD, Client, WatchStream, running
from tests.harness.intermediaries import Intermediary, in_front_of

pytestmark = pytest.mark.etcd
TIMEOUT = 60


@pytest.fixture(scope="module")
def member():
    with running(PYKVD) as server:
        yield server.endpoint


@pytest.fixture(scope="module")
def proxy(member):
    with in_front_of([member], Intermediary.ETCD_PROXY) as front:
        yield front.endpoint


@pytest.fixture(scope="module")
def both_proxies(proxy):
    """The address of our proxy in front of etcd's."""
    with in_front_of([proxy], Intermediary.GRPC_PROXY) as front:
        yield front.endpoint


@pytest.mark.parametrize("route", ["proxy", "both_proxies"])
def test_watches_created_concurrently_get_their_own_events(request, route):
    """The proxy confirms every second watch early, because another client has it too."""
    endpoint = request.getfixturevalue(route)
    keys = [f"{route}/{number}".encode() for number in range(40)]

    async def main():
        async with (
            pykvd.AsyncClient(endpoint, timeout=TIMEOUT) as other,
            pykvd.AsyncClient(endpoint, timeout=TIMEOUT) as client,
        ):
            start = (await client.put("start", "")).revision + 1
            shared = [await other.watch(key) for key in keys[1::2]]
            watches = await asyncio.gather(*(client.watch(k, start_revision=start) for k in keys))
            await client.put_many(dict.fromkeys(keys, "v"))
            assert [(await watch.get(TIMEOUT)).key for watch in watches] == keys
            assert [(await watch.get(TIMEOUT)).key for watch in shared] == keys[1::2]

    asyncio.run(main())


def test_interactive_watch_explains_that_etcds_proxy_drops_progress_requests(proxy):
    command = [sys.executable, "-m", "pykvctl", f"--endpoints={proxy}", "watch", "-i"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdin.write(b"watch a\nwatch b\nprogress\n")
        process.stdin.flush()
        assert b"etcd's grpc-proxy drops requests for progress" in process.stderr.readline()


def test_a_watch_through_pykvds_and_etcds_proxies_still_gets_events_after_a_progress_request(
    both_proxies,
):
    with (
        Client(both_proxies) as client,
        WatchStream(client) as stream,
        pykvd.Client(both_proxies, timeout=TIMEOUT) as writer,
    ):
        stream.create(rpc.WatchCreateRequest(key=b"asked"))
        stream.ask_progress()
        revision = writer.put("asked", "v").revision
        stream.wait(lambda: stream.events(0), "the event")
        assert [event.kv.mod_revision for event in stream.events(0)] == [revision]


def summary(history):
    return [(each.revision, each.created, each.updated, each.deleted) for each in history]


@pytest.mark.parametrize("route", ["proxy", "both_proxies"])
def test_prefix_history_and_undo_work_via_etcds_proxy_if_the_latest_write_is_to_another_key(
    request, member, route
):
    with (
        pykvd.Client(member, timeout=TIMEOUT) as direct,
        pykvd.Client(request.getfixturevalue(route), timeout=TIMEOUT) as client,
    ):
        inside = client.namespace(f"history-{route}/")
        inside.put_many({"app/a": "1", "app/b": "2"})
        inside.put("app/a", "3")
        inside.delete("app/", prefix=True)
        inside.put("other", "")
        direct.put("app/outside", "")
        expected = summary(direct.history(f"history-{route}/app/", prefix=True))
        assert len(expected) == 3
        assert summary(inside.history("app/", prefix=True)) == expected
        assert summary(inside.history("unused/", prefix=True)) == []
        assert len(inside.history("app/a")) == 3
        inside.undo("app/", prefix=True)
        assert [(kv.key, kv.value) for kv in inside.range("app/", prefix=True)] == [
            (b"app/a", b"3"),
            (b"app/b", b"2"),
        ]


def test_prefix_history_through_the_proxy_lists_only_changes_after_the_last_compaction(
    member, proxy
):
    with (
        pykvd.Client(member, timeout=TIMEOUT) as direct,
        pykvd.Client(proxy, timeout=TIMEOUT) as client,
    ):
        revisions = [direct.put("compacted/k", "v").revision for _ in range(4)]
        direct.compact(revisions[1])
        direct.put("other", "")
        assert [each.revision for each in client.history("compacted/", prefix=True)] == revisions[
            2:
        ]


@pytest.mark.parametrize("also_ours", [False, True], ids=["proxy", "both_proxies"])
def test_a_long_prefix_history_is_complete_although_the_proxy_merges_identical_watches(also_ours):
    """etcd sends 1000 revisions in a batch; after the first, its proxy merges equal watches."""

    async def main(endpoint):
        async with (
            pykvd.AsyncClient(front.endpoint, timeout=TIMEOUT) as other,
            pykvd.AsyncClient(endpoint, timeout=TIMEOUT) as client,
        ):
            written = await asyncio.gather(*(other.put("app/k", "v") for _ in range(2100)))
            revisions = sorted(each.revision for each in written)
            await other.put("other", "")
            async with await other.watch("app/", prefix=True):
                history = await client.history("app/", prefix=True, limit=0)
                assert [each.revision for each in history] == revisions
                watch = await client.watch("app/", prefix=True, start_revision=1)
                assert [(await watch.get(TIMEOUT)).revision for _ in revisions] == revisions
                newest = await other.put("app/k", "v")
                assert (await watch.get(TIMEOUT)).revision == newest.revision

    with running(ETCD) as server, ExitStack() as stack:
        outer = front = stack.enter_context(in_front_of([server.endpoint], Intermediary.ETCD_PROXY))
        if also_ours:
            outer = stack.enter_context(in_front_of([front.endpoint], Intermediary.GRPC_PROXY))
        asyncio.run(main(outer.endpoint))


def test_prefix_history_explains_its_failure_to_a_user_who_may_not_watch_all_keys():
    with (
        running(PYKVD, ["--bcrypt-cost=4"]) as server,
        in_front_of([server.endpoint], Intermediary.ETCD_PROXY) as front,
        pykvd.Client(server.endpoint, timeout=TIMEOUT) as root,
    ):
        root.put("app/a", "1")
        root.put("other", "")
        root.auth.add_role("app")
        root.auth.grant_permission("app", "read", "app/", prefix=True)
        root.auth.add_role("root")
        for name in ("app", "root"):
            root.auth.add_user(name, "secret")
            root.auth.grant_role(name, name)
        root.auth.enable()
        with pykvd.Client(front.endpoint, user="app", password="secret", timeout=TIMEOUT) as client:
            assert len(client.history("app/a", limit=0)) == 1  # it ends with an event of that key
            with pytest.raises(errors.Unimplemented, match=r"grpc-proxy.*may not watch all keys"):
                client.history("app/", prefix=True)


def test_prefix_history_via_etcds_namespaced_proxy_raises_if_the_latest_write_is_outside(member):
    with (
        in_front_of([member], Intermediary.ETCD_PROXY, "--namespace=tenant/") as front,
        pykvd.Client(member, timeout=TIMEOUT) as direct,
        pykvd.Client(front.endpoint, timeout=TIMEOUT) as client,
    ):
        client.put("app/a", "1")
        direct.put("other", "")
        with pytest.raises(errors.Unimplemented, match=r"grpc-proxy.*--namespace"):
            client.history("app/", prefix=True, timeout=3)
