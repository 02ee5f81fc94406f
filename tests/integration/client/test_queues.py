"""Queues with failing items on real servers: with auth, in a namespace, beside earlier releases."""

import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import pykvd
from pykvd.client import PermissionDenied, delete, put, value
from pykvd.client.core import methods
from pykvd.client.core.identity import Extension
from pykvd.client.errors import InvalidArgument
from pykvd.common.etcd.queue_keys import FREE_ITEMS
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.writes_pb2 import WriteRequest
from tests.harness import Client, WatchStream, running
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
            lock_up(root, "app/", "narrow/", "__claims/narrow/")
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
    with pytest.raises(ValueError, match="not a failed item of this queue"):
        view.queue("other").put_back(aside)
    assert (queue.put_back(aside), queue.put_back(aside), queue.failed()) == (True, False, [])
    for expected in (b"good", b"bad"):
        with queue.claim(timeout=30, attempts=1) as item:
            assert item == expected
    # The slow item, its claim, and the count of its attempts.
    assert (view.count("q/", prefix=True), view.count("__claims/", prefix=True)) == (1, 2)


def test_queue_get_needs_permission_only_on_the_queues_own_prefix(app, name):
    queue = app.queue(f"narrow/{name}")
    with pytest.raises(PermissionDenied):
        queue.put("later", delay=600)
    queue.put("now")
    assert queue.get(blocking=False) == b"now"
    with pytest.raises(PermissionDenied):
        app.queue("foreign").get(blocking=False)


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
        with pytest.raises(TimeoutError, match="no item is free"):
            take()


def test_a_failing_item_that_cannot_be_dead_lettered_does_not_block_the_queue(app, name, caplog):
    queue = app.queue(f"narrow/{name}")
    for item in ("bad", "good"):
        queue.put(item)
    assert fail(queue, attempts=1, ttl=600) == b"bad"
    assert "cannot move" in caplog.text
    with queue.claim(timeout=30) as item:
        assert item == b"good"


def test_concurrent_queue_workers_claim_each_job_exactly_once(app, name):
    view = app.namespace(f"app/{name}")
    view.txn().then(*(put(f"q/{number}", str(number)) for number in range(24))).commit()

    def work(_):
        with view.queue("q").claim(timeout=50, attempts=1) as item:
            return int(item)

    with ThreadPoolExecutor(6) as pool:
        assert sorted(pool.map(work, range(24))) == list(range(24))
    assert not app.count(f"app/{name}", prefix=True)


OLD_WORKER = """
import sys, pykvd
with pykvd.Client(sys.argv[1]) as client:
    client.queue(pykvd.__version__).put("c")
    with client.queue(pykvd.__version__).claim(timeout=30, ttl=600) as item:
        print(pykvd.__version__, item.decode(), flush=True)
        sys.stdin.read()
"""


@pytest.mark.in_ci("pykvd-*")
@pytest.mark.parametrize("release", ["0.5.0", "0.6.0"])
def test_workers_of_this_and_an_earlier_release_can_consume_the_same_queue(
    server, tmp_path, monkeypatch, release
):
    released(release, tmp_path, ("pykvd",))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command, pipe = [sys.executable, "-c", OLD_WORKER, server.endpoint], subprocess.PIPE
    with pykvd.Client(server.endpoint) as client:
        queue = client.queue(release)
        queue.put("later", delay=600)
        for item in "ab":
            queue.put(item)
        assert fail(queue, attempts=3, retry_delay=600) == b"a"
        with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as old:
            assert old.stdout.readline() == f"{release} b\n".encode()
            assert fail(queue) == b"c"


def pick(client, order=WriteRequest.BY_KEY, **txn):
    extension = Extension(WriteRequest(pick=order))
    call = client._engine.call(methods.TXN, rpc.TxnRequest(**txn), extension=extension)
    return client._runner.run(call)


def test_the_server_side_dequeue_rpc_refuses_malformed_and_unauthorized_requests(tmp_path):
    options = {"listen_client_urls": [], "listen_peer_urls": [], "bcrypt_cost": 4}
    with (
        pykvd.serve(pykvd.Config(data_dir=tmp_path / "data", **options)) as server,
        pykvd.Client(transport=server.transport(), user="root", password="secret") as root,
        pykvd.Client(transport=server.transport(), user="app", password="secret") as app,
    ):
        take = delete("q/")
        for wrong in (
            {"order": 9, "success": [take]},
            {"success": [take], "failure": [take]},
            {"success": [take], "compare": [value("c/") == ""]},
            {"success": [delete("q/", prefix=True)]},
            {"success": [take, put("q/", "")]},
            {"success": [take, rpc.RequestOp()]},
            {"success": [take] * 5},
        ):
            with pytest.raises(InvalidArgument):
                pick(root, **wrong)
        lock_up(root)
        root.auth.grant_permission("app", "readwrite", "q/")
        with pytest.raises(PermissionDenied):  # not "empty", which would tell something
            pick(app, success=[take])


@pytest.mark.parametrize(("which", "rest"), [("queue", ()), ("priority_queue", (7,))])
def test_queue_calls_denied_to_a_prefix_restricted_user_name_the_missing_grants(
    app, name, which, rest
):
    def calls(queue):
        key = queue.put("now", *rest)
        return [
            ("__delays", lambda: queue.put("later", *rest, delay=600)),
            ("__delays", lambda: queue.put_many(["later"], *rest, delay=600)),
            ("__claims", lambda: fail(queue, attempts=1)),
            ("__failed", queue.failed),
            ("__claims", queue.counts),
            ("__claims", lambda: queue.cancel(key)),
            ("__claims", queue.clear),
        ]

    for outside, call in calls(getattr(app, which)(f"app/{name}")):
        with pytest.raises(PermissionDenied, match="auth app") as raised:
            call()
        assert f"'{outside}/app/{name}" in str(raised.value)
        assert raised.value.message == PermissionDenied.text
    results = [call() for _, call in calls(getattr(app.namespace(f"app/{name}"), which)("q"))]
    assert results[4:] == [(0, 0, 2, 1), False, 2]


def test_the_grants_that_a_refused_claim_names_keep_a_queues_delays_and_dead_letters(own_server):
    with pykvd.Client(own_server.endpoint) as root:
        queue = root.queue("app/q")
        queue.put("next week", delay=7 * 86_400)
        queue.put("dead")
        fail(queue, attempts=1)
        lock_up(root, "app/")
    with (
        pykvd.Client(own_server.endpoint, user="root", password="secret") as root,
        pykvd.Client(own_server.endpoint, user="app", password="secret") as app,
    ):
        queue = app.queue("app/q")
        with pytest.raises(PermissionDenied, match="also needs readwrite") as raised:
            fail(queue)
        for prefix in re.findall("'(.*?)'", str(raised.value).partition("readwrite")[2]):
            root.auth.grant_permission("app", "readwrite", prefix, prefix=True)
        assert queue.counts() == (0, 0, 1, 1)
        with pytest.raises(pykvd.client.QueueEmpty):
            queue.get(blocking=False)


def test_queue_get_honours_item_delays_when_the_client_has_credentials_but_auth_is_off(own_server):
    with pykvd.Client(own_server.endpoint, user="app", password="secret") as client:
        client.auth.add_user("app", "secret")
        client.queue("q").put("later", delay=600)
        with pytest.raises(pykvd.client.QueueEmpty):
            client.queue("q").get(blocking=False)


def test_items_of_one_queue_put_many_are_delivered_in_order_despite_equal_revisions(client, name):
    """etcd's sort by revision is not stable."""
    queue, values = client.queue(name), [b"%d" % number for number in range(1000)]
    queue.put_many(values)
    client.put_many({f"{name}0{number}": "last" for number in range(1000)})
    assert [queue.get(timeout=30) for _ in range(5)] == values[:5]


def test_queue_put_many_splits_its_batches_to_fit_the_servers_max_txn_ops(kind):
    with running(kind, ["--max-txn-ops=16"]) as server, pykvd.Client(server.endpoint) as client:
        queue = client.queue("q")
        keys = queue.put_many(["a"] * 100) + queue.put_many(["b"] * 100, delay=600)
        assert [each.key for each in client.range("q/", prefix=True)] == keys
        assert queue.counts() == (100, 0, 100, 0)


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


OLD_PRODUCER = """
import sys, pykvd
with pykvd.Client(sys.argv[1]) as client:
    queue = client.priority_queue("ranked" + pykvd.__version__)
    for line in sys.stdin:
        queue.put(line.strip(), 1)
        print(flush=True)
    print(*(queue.get(30).decode() for _ in range(3)))
"""


@pytest.mark.in_ci("pykvd-*")
@pytest.mark.parametrize("release", ["0.6.0", "0.7.0"])
def test_a_priority_queue_keeps_its_order_with_producers_of_this_and_an_earlier_release(
    server, tmp_path, monkeypatch, release
):
    released(release, tmp_path, ("pykvd",))
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    command, pipe = [sys.executable, "-c", OLD_PRODUCER, server.endpoint], subprocess.PIPE
    with (
        pykvd.Client(server.endpoint) as client,
        subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe, text=True) as old,
    ):
        queue = client.priority_queue("ranked" + release)
        for theirs, ours in ("ab", "cd", "ef"):
            print(theirs, file=old.stdin, flush=True)
            old.stdout.readline()
            queue.put(ours, 1)
        assert old.communicate()[0] == "a b c\n"
        assert [queue.get(30) for _ in range(3)] == [b"d", b"e", b"f"]


@pytest.mark.parametrize("way", ["queue", "priority_queue"])
def test_a_deleted_delayed_queue_job_restored_by_undo_is_available_at_once(client, name, way):
    queue = getattr(client, way)(name)
    key = queue.put("a", delay=600) if way == "queue" else queue.put("a", 1, delay=600)
    client.delete(key)
    client.undo(key)
    counts = queue.counts()
    assert (counts.waiting, counts.claimed, counts.delayed) == (1, 0, 0)
    assert queue.cancel(key)


def test_an_idle_worker_is_woken_when_its_member_installs_a_snapshot():
    config = pykvd.Config(snapshot_count=10, snapshot_catchup_entries=2)
    idle = rpc.WatchCreateRequest(
        key=b"q/", range_end=b"q0", start_revision=2, filters=[FREE_ITEMS]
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
            # The changes of the log would have named an item.
            assert stream.events(0)[0].kv.key == b""
