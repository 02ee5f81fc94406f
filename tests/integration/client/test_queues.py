"""Queues with failing items on real servers: with auth, in a namespace, beside earlier releases."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import pykvd
from pykvd.client import PermissionDenied, put
from pykvd.common.etcd.queue_keys import QUEUE_WORK
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import Client, WatchStream, running, wait_until
from tests.harness.methods import HASH
from tests.harness.releases import released


def fail(queue, **options):
    with suppress(ZeroDivisionError), queue.claim(timeout=30, **options) as item:
        raise ZeroDivisionError
    return item


def lock_up(root, *prefixes):
    root.auth.add_role("app")
    for prefix in prefixes:
        root.auth.grant_permission("app", "readwrite", prefix, prefix=True)
    for user in ("root", "app"):
        root.auth.add_user(user, "secret")
        root.auth.grant_role(user, user)
    root.auth.enable()


@pytest.fixture(scope="module")
def locked(kind):
    with running(kind, ["--bcrypt-cost=4"]) as server:
        with pykvd.Client(server.endpoint) as root:
            lock_up(root, "app/", "narrow#/")
        yield server


@pytest.fixture
def app(make, locked):
    return make(locked.endpoint, user="app", password="secret")


@pytest.mark.parametrize(("which", "rest"), [("queue", ()), ("priority_queue", (7,))])
def test_a_repeatedly_failing_queue_item_is_dead_lettered_and_can_be_requeued(
    app, name, which, rest
):
    view = app.namespace(f"app/{name}")
    queue = getattr(view, which)("q")
    for item in ("bad", "slow", "good"):
        queue.put(item, *rest)
    assert [fail(queue, attempts=2) for _ in range(2)] == [b"bad", b"bad"]
    assert fail(queue, retry_delay=600) == b"slow"
    (aside,) = queue.failed()
    with pytest.raises(ValueError, match="not a dead letter of this queue"):
        view.queue("other").put_back(aside)
    assert (queue.put_back(aside), queue.put_back(aside), queue.failed()) == (True, False, [])
    for expected in (b"bad", b"good"):
        with queue.claim(timeout=30, attempts=1) as item:
            assert item == expected
    assert view.count("q", prefix=True) == 3  # the slow job, its marker, and its time


def test_queue_claim_skips_a_delayed_job_and_can_be_the_condition_of_a_transaction(app, name):
    view = app.namespace(f"app/{name}")
    queue = view.queue("q")
    queue.put("later", delay=600)
    queue.put("now")
    claim = queue.claim(blocking=False, attempts=1, on_lost="raise")
    with claim:
        claim.give_back()
    with claim as item:
        assert (item, claim.attempt, view.get(claim.key).value) == (b"now", 1, b"now")
        assert view.txn().when(claim.held()).then(put("result", "")).commit()
    for take in (lambda: queue.get(blocking=False), claim.__enter__):
        with pytest.raises(TimeoutError, match="no job is free"):
            take()


def test_concurrent_queue_workers_claim_each_job_exactly_once(app, name):
    view = app.namespace(f"app/{name}")
    view.queue("q").put_many(map(str, range(24)))

    def work(_):
        with view.queue("q").claim(timeout=50, attempts=1) as item:
            return int(item)

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(work, range(24))) == list(range(24))
    assert not app.count(f"app/{name}", prefix=True)


@pytest.mark.parametrize(("which", "rest"), [("queue", ()), ("priority_queue", (7,))])
def test_queue_calls_denied_to_a_prefix_restricted_user_name_the_missing_grants(app, which, rest):
    queue = getattr(app, which)("foreign")
    for call in (
        lambda: queue.put("now", *rest),
        lambda: queue.put("now", *rest, name="doc"),
        lambda: queue.put_many(["later"], *rest, delay=600),
        lambda: queue.get(blocking=False),
        queue.claim(timeout=30).__enter__,
        lambda: queue.work(print),
        queue.failed,
        queue.counts,
        lambda: queue.cancel(f"foreign#/job/00000/{0:034}"),
        queue.clear,
    ):
        with pytest.raises(
            PermissionDenied, match="needs readwrite on the prefix 'foreign#/'"
        ) as raised:
            call()
        assert raised.value.message == PermissionDenied.text


def test_a_queue_works_with_a_grant_on_its_own_keys_alone(app):
    queue = app.queue("narrow")
    queue.put("later", delay=600)
    queue.put_many(["dead", "now"])
    assert (fail(queue, attempts=1), queue.get(blocking=False)) == (b"dead", b"now")
    assert (queue.counts(), len(queue.failed()), queue.clear()) == ((0, 0, 1, 1), 1, 2)


def test_queue_get_honours_item_delays_when_the_client_has_credentials_but_auth_is_off(own_server):
    with pykvd.Client(own_server.endpoint, user="app", password="secret") as client:
        client.auth.add_user("app", "secret")
        client.queue("q").put("later", delay=600)
        with pytest.raises(pykvd.client.QueueEmpty):
            client.queue("q").get(blocking=False)


def test_queue_put_many_splits_its_batches_to_fit_the_servers_max_txn_ops(kind):
    with running(kind, ["--max-txn-ops=16"]) as server, pykvd.Client(server.endpoint) as client:
        queue = client.queue("q")
        keys = queue.put_many(["a"] * 100) + queue.put_many(["b"] * 100, delay=600)
        assert [each.key for each in client.range("q#/job/", prefix=True)] == keys
        assert queue.counts() == (100, 0, 100, 0)


@pytest.mark.parametrize("job_name", [None, "doc"])
def test_a_cancelled_get_puts_its_job_back_although_the_store_is_full(kind, job_name):
    async def cancel_after_the_take():
        async with pykvd.AsyncClient(server.endpoint) as other:
            getting = asyncio.ensure_future(other.queue("q").get())
            # The blocking read holds up the loop, so `get` cannot return before it is cancelled.
            while db.get(key) and not getting.done():  # noqa: ASYNC110
                await asyncio.sleep(0)
            getting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await getting
            await asyncio.to_thread(wait_until, lambda: db.get(key), "the job's return")

    with running(kind) as server, pykvd.Client(server.endpoint) as db:
        key = db.queue("q").put("job", name=job_name)
        db.maintenance.arm(db.cluster.members()[0].id)
        asyncio.run(cancel_after_the_take())
        assert db.queue("q").get(blocking=False) == b"job"


def test_the_repr_of_queues_and_barriers_shows_their_names():
    with pykvd.Client(user="app", password="secret") as client:
        queue = client.queue("q")
        made = queue, client.priority_queue("p"), queue.claim(), client.barrier("b")
        assert list(map(repr, (*made, client.double_barrier("d", 3)))) == [
            "<Queue b'q'>",
            "<PriorityQueue b'p'>",
            "<Claim of b'q'>",
            "<Barrier b'b'>",
            "<DoubleBarrier b'd' for 3>",
        ]


OLD_PROGRAM = """
import sys, pykvd
with pykvd.Client(sys.argv[1]) as client:
    queue = client.priority_queue(pykvd.__version__)
    for value, priority in (("c", 2), ("a", 1), ("d", 2), ("b", 1)):
        queue.put(value, priority)
    with queue.claim(timeout=30, ttl=600) as item:
        print(item.decode(), flush=True)
        sys.stdin.read()
"""


@pytest.mark.in_ci("pykvd-0.7.0")
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0"])
def test_an_inbox_takes_the_free_items_of_an_early_release_in_their_order(
    server, tmp_path, monkeypatch, release
):
    released(release, tmp_path, ("pykvd",))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command, pipe = [sys.executable, "-c", OLD_PROGRAM, server.endpoint], subprocess.PIPE
    with (
        pykvd.Client(server.endpoint) as client,
        subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as old,
    ):
        assert old.stdout.readline() == b"a\n"
        queue = client.priority_queue(release, inbox=True)
        queue.put("new", 1)
        assert [queue.get(30) for _ in range(4)] == [b"b", b"new", b"c", b"d"]


@pytest.mark.parametrize("way", ["queue", "priority_queue"])
def test_a_deleted_delayed_queue_job_restored_by_undo_keeps_its_delay(client, name, way):
    queue = getattr(client, way)(name)
    key = queue.put("a", delay=600) if way == "queue" else queue.put("a", 1, delay=600)
    client.delete(key)
    client.undo(key)
    counts = queue.counts()
    assert (counts.waiting, counts.claimed, counts.delayed) == (0, 0, 1)
    assert queue.cancel(key)


def test_an_idle_worker_is_woken_when_its_member_installs_a_snapshot():
    config = pykvd.Config(snapshot_count=10, snapshot_catchup_entries=2)
    idle = rpc.WatchCreateRequest(
        key=b"q#/", range_end=b"q#0", start_revision=2, filters=[QUEUE_WORK]
    )
    with pykvd.serve_cluster(3, config) as cluster:
        leader = cluster.leader()
        late, other = (each for each in cluster if each is not leader)
        with Client(late.endpoint) as direct, WatchStream(direct) as stream:
            stream.create(idle)
            cluster.partition([leader, other])
            with pykvd.Client(leader.endpoint, timeout=60) as client:
                for _ in range(3):
                    for _ in range(20):
                        client.queue("q").put("job")
                    for each in (leader, other):  # commits the store, so that the log can be cut
                        with Client(each.endpoint) as member:
                            member.call(HASH, None)
            cluster.heal()
            stream.wait(lambda: stream.events(0), "a wake-up")
            # The changes of the log would have named a job.
            assert stream.events(0)[0].kv.key == b""
