"""Mirrors, registrations and leading work, also with killed leaders, outages and restores."""

import asyncio
import contextlib
import json
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from pykvd.client import Change, Client, ClientClosed, txn
from pykvd.client.errors import ResourceExhausted
from tests.harness import wait_until
from tests.integration.client.three_members import endpoints, shared, three  # noqa: F401 - fixtures


@contextlib.contextmanager
def restored_afterwards(server):
    """At the end the server goes back to its state of now, with the same IDs."""
    server.stop()
    shutil.copytree(server.data, server.home / "backup")
    server.start()
    yield
    server.kill()
    shutil.rmtree(server.data)
    (server.home / "backup").rename(server.data)
    server.start()


@contextlib.contextmanager
def unreachable(members):
    """Nothing is answered, and all connections stay open, as behind a partition."""
    for member in members:
        member.pause()
    try:
        yield
    finally:
        for member in members:
            member.resume()


# Mirrors


def test_a_prefix_mirror_follows_writes_and_reports_the_changes_to_its_callback(client, name):
    client.put(f"{name}a", "1")
    reports = []
    with client.mirror(name, decode=json.loads, on_change=reports.append) as mirror:
        assert (mirror.snapshot(), mirror.stale) == ({"a": 1}, False)
        changes = client.txn().then(txn.put(f"{name}b", "null"), txn.delete(f"{name}a"))
        mirror.wait(changes.commit())
        assert (mirror["b"], mirror.get("a", "gone")) == (None, "gone")
        client.delete(f"{name}b")
        elsewhere = client.put("elsewhere", "")
        mirror.wait()
        assert (mirror.snapshot(), mirror.revision >= elsewhere.revision) == ({}, True)
        with pytest.raises(TimeoutError, match="the mirror is at"):
            mirror.wait(elsewhere.revision + 10**6, timeout=0.1)
        wait_until(lambda: len(reports) == 2, "the reports")
    assert mirror.stale
    assert reports == [
        [Change("b", None, None, False), Change("a", 1, None, True)],
        [Change("b", None, None, True)],
    ]


@pytest.mark.in_ci("pykvd")
def test_readers_of_a_prefix_mirror_never_see_a_partly_applied_transaction(server, name):
    def move(client):
        for number in range(200):
            old, new = f"{name}{number}/", f"{name}{number + 1}/"
            puts = (txn.put(f"{new}{each}", "") for each in range(20))
            done = client.txn().then(txn.delete(old, prefix=True), *puts).commit()
        return done

    with Client(server.endpoint) as client, client.mirror(name) as mirror:
        with ThreadPoolExecutor(1) as pool:
            moving = pool.submit(move, client)
            while not moving.done():
                assert len({key.partition("/")[0] for key in mirror}) <= 1
                assert {len(mirror), len(mirror.snapshot())} <= {0, 20}
        mirror.wait(moving.result())
        assert mirror == {f"200/{each}": b"" for each in range(20)}


def test_a_prefix_mirror_goes_stale_above_max_bytes_and_recovers_when_the_data_shrinks(
    client, name, monkeypatch
):
    monkeypatch.setattr("pykvd.client.recipes.mirror.REFUSED_PAUSE", 0.05)
    client.put(f"{name}small", "1")
    with client.mirror(name, max_bytes=2000) as mirror:
        client.put(f"{name}large", bytes(2000))
        wait_until(lambda: mirror.stale, "the limit")
        assert isinstance(mirror.failure, ResourceExhausted)
        keys = mirror.keys()
        reads = (mirror.snapshot, mirror.items, lambda: mirror.get("small"), lambda: len(keys))
        for read in (*reads, lambda: mirror["small"], lambda: "x" in keys, lambda: [*keys]):
            with pytest.raises(ResourceExhausted, match="max_bytes"):
                read()
        with pytest.raises(ResourceExhausted, match="max_bytes"):
            client.mirror(name, max_bytes=2000)
        mirror.wait(client.delete(f"{name}large"), timeout=30)
        wait_until(lambda: not mirror.stale, "it to follow again")
        assert mirror.snapshot() == {"small": b"1"}


def test_a_mirror_keeps_the_last_good_value_and_raises_for_a_key_that_never_had_one(client, name):
    client.put(f"{name}old", "1")
    reports = []
    with client.mirror(name, decode=json.loads, on_change=reports.append) as mirror:
        with pytest.warns(RuntimeWarning, match="JSONDecodeError") as caught:
            mirror.wait(client.put_many({f"{name}old": "secret,", f"{name}new": "secret,"}))
        assert ["secret" in str(each.message) for each in caught] == [False, False]
        keys = mirror.keys()
        assert (mirror["old"], "new" in keys, sorted(keys)) == (1, True, ["new", "old"])
        for read in (lambda: mirror["new"], lambda: mirror.get("new", 0), mirror.snapshot):
            with pytest.raises(ValueError, match=r"JSONDecodeError for the value of .*new"):
                read()
        mirror.wait(client.put(f"{name}new", "2"))
        assert mirror.snapshot() == {"old": 1, "new": 2}
        wait_until(lambda: reports, "the report")
    assert reports == [[Change("new", None, 2, False)]]


def test_prefix_mirror_callbacks_run_under_the_trace_function_that_coverage_tools_install(
    server, name
):
    traced, before = set(), threading.gettrace()

    def decode(value):
        return value

    def on_change(_):
        pass

    threading.settrace(lambda frame, *_: traced.add(frame.f_code))
    try:
        with Client(server.endpoint) as client:
            client.mirror(name, decode=decode, on_change=on_change)
            client.put(f"{name}key", "")
            wait_until(lambda: {decode.__code__, on_change.__code__} <= traced, "the callbacks")
    finally:
        threading.settrace(before)


def test_a_prefix_mirror_that_lags_behind_a_compaction_reloads_and_reports_the_differences(
    own_server, caplog
):
    """Its callback holds it up until its backlog is dropped and the history is compacted."""
    entered, go_on, seen = threading.Event(), threading.Event(), {}

    def on_change(changes):
        seen.update((each.key, each.new) for each in changes)
        entered.set()
        go_on.wait()

    with Client(own_server.endpoint) as client, client.watch("other") as reader:
        mirror = client.mirror("m/", on_change=on_change)
        client.put("m/gone", "1")
        entered.wait()
        for _ in range(3):
            client.put("m/large", bytes(1 << 20))
        client.delete("m/", prefix=True)
        client.put("m/new", "2")
        last = client.put("other", "").revision
        reader.get(30)
        client.compact(last)
        go_on.set()
        mirror.wait(last, timeout=30)
        assert mirror == {"new": b"2"}
        assert "out of date: etcdserver: mvcc: required revision has been compacted" in caplog.text
        wait_until(lambda: seen == {"gone": None, "large": None, "new": b"2"}, "the differences")


@pytest.mark.in_ci("pykvd-*")
def test_a_prefix_mirror_and_a_service_registration_recover_after_a_server_restore(
    make, own_server
):
    client, reports = make(own_server.endpoint, timeout=30), []
    client.put("m/kept", "old")
    with restored_afterwards(own_server):
        client.get("connected")
        client.put("m/kept", "new")
        client.put("m/later", "lost")
        registration = client.register("service", "here", ttl=3)
        mirror = client.mirror("m/", on_change=reports.extend)
    # The restored cluster reaches the same revisions by other changes.
    with Client(own_server.endpoint) as other:
        for _ in range(5):
            other.put("elsewhere", "")
        wait_until(lambda: other.get_text("service") == "here", "the registration")
    wait_until(lambda: len(reports) == 2 and registration.registered, "the differences")
    assert mirror.snapshot() == {"kept": b"old"}
    assert sorted(reports) == [("kept", b"new", b"old", False), ("later", b"lost", None, True)]


# Registrations


def test_a_service_registration_rewrites_its_key_after_a_deletion_or_lease_revocation(
    make, server, name
):
    client, other = make(server.endpoint), make(server.endpoint)
    with client.register(name, "first", ttl=2) as registration:
        registration.update("second")
        revoked = other.get(name).lease
        other.existing_lease(revoked).revoke()
        wait_until(lambda: other.get_text(name) == "second", "the key after its lease")
        assert other.get(name).lease != revoked
        other.delete(name)
        wait_until(lambda: other.get(name) and registration.registered, "the deleted key")
        other.put(name, "without a lease")
        wait_until(lambda: other.get(name).lease, "the key to have a lease again")
    wait_until(lambda: other.get(name) is None, "its end")
    assert not registration.registered


@pytest.mark.in_ci("pykvd-*")
def test_service_discovery_recovers_from_a_killed_leader_and_an_outage(make, three, name):  # noqa: F811
    service, user = (make(endpoints(three), timeout=30) for _ in range(2))
    with service.register(f"{name}a", "1", ttl=3) as registration, user.mirror(name) as found:
        three.leader().kill()
        with contextlib.suppress(Exception):
            registration.update("2")
        wait_until(lambda: found.get("a") == b"2", "the new value")
        three.heal()
        with unreachable(list(three)):
            wait_until(lambda: not registration.registered, "the loss of the lease")
        wait_until(lambda: registration.registered, "the registration")
        found.wait(timeout=60)
        assert found.snapshot() == {"a": b"2"}


# Leading


class Job:
    """`lead` in a thread; its work runs until it is stopped, or until `done` is set."""

    def __init__(self, make, client, name, **options):
        self.terms, self.stopped_at, self.done = [], [], threading.Event()
        work = self._blocking if make.kind == "sync" else self._awaiting
        pool = ThreadPoolExecutor(1)
        self.result = pool.submit(client.lead, name, work, **options)
        pool.shutdown(wait=False)

    @property
    def working(self):
        return len(self.terms) > len(self.stopped_at)

    @contextlib.contextmanager
    def _term(self, term):
        self.terms.append(term)
        try:
            yield
        finally:
            self.stopped_at.append(time.monotonic())

    def _blocking(self, term):
        with self._term(term):
            while term.sleep(0.01) and not self.done.is_set():
                pass
        return "finished"

    async def _awaiting(self, term):
        with self._term(term):
            while not self.done.is_set():  # noqa: ASYNC110 - another thread sets it
                await asyncio.sleep(0.01)
        return "finished"


def test_a_leader_only_function_moves_to_another_client_when_its_election_key_is_deleted(
    make, server, name
):
    admin = make(server.endpoint)
    first = Job(make, make(server.endpoint), name, value="first", ttl=60)
    wait_until(lambda: first.working, "the first to lead")
    second = Job(make, make(server.endpoint), name, ttl=60)
    wait_until(lambda: admin.count(f"{name}/", prefix=True) == 2, "the second to campaign")
    assert not second.working
    admin.delete(admin.election(name).leader().key)
    wait_until(lambda: second.working and not first.working, "the work to move")
    assert second.terms[0].revision > first.terms[0].revision
    assert not admin.txn().when(first.terms[0].held()).commit()
    second.done.set()
    assert second.result.result(30) == "finished"
    wait_until(lambda: first.working, "the first to have campaigned again")
    first.done.set()
    assert first.result.result(30) == "finished"
    wait_until(lambda: admin.count(f"{name}/", prefix=True) == 0, "both to resign")


def test_leader_only_function_that_raises_resigns_and_closing_the_client_stops_the_function(
    make, server, name
):
    client = make(server.endpoint)
    with pytest.raises(ZeroDivisionError):
        client.lead(name, lambda _: 1 / 0)
    job = Job(make, client, name, ttl=60)
    wait_until(lambda: job.working, "the lead to be free")
    client.close()
    with pytest.raises(ClientClosed):
        job.result.result(30)
    assert not job.working


@pytest.mark.in_ci("pykvd-*")
def test_a_leader_only_function_is_run_again_after_a_compaction_and_a_server_restore(
    make, own_server
):
    client = make(own_server.endpoint, timeout=30)
    with restored_afterwards(own_server):
        job = Job(make, client, "job", ttl=3)
        wait_until(lambda: job.working, "the lead")
        with Client(own_server.endpoint) as other:
            other.compact(other.put("k", "").revision)
    wait_until(lambda: len(job.terms) > 1 and job.working, "another term")
    job.done.set()
    assert job.result.result(30) == "finished"


@pytest.mark.in_ci("pykvd-*")
def test_partitioned_election_leader_stops_work_before_another_wins(make, three, name):  # noqa: F811
    """The first loses its only member, which also led the cluster."""
    leader = three.leader()
    others = [each.endpoint for each in three if each is not leader]
    first = Job(make, make(leader.endpoint), name, ttl=4)
    wait_until(lambda: first.working, "the first to lead")
    second = Job(make, make(others), name, ttl=10)
    with unreachable([leader]):
        wait_until(lambda: second.working, "the second to lead")
        assert not first.working
    leader.kill()
    leader.start()
    second.done.set()
    wait_until(lambda: first.working, "the first to have campaigned again")
    first.done.set()
    assert first.result.result(30) == second.result.result(30) == "finished"
