"""`advance` lets the time of leases pass, except for those that a client keeps alive."""

from datetime import timedelta

import pytest

import pykvd
from pykvd.client.recipes.session import Session
from pykvd.client.services import expiring

HOUR = 3600


@pytest.fixture
def server():
    with pykvd.serve() as server:
        yield server


@pytest.fixture
def db(server):
    with pykvd.Client(server.endpoint) as db:
        yield db


def test_keys_expire_when_their_time_has_passed_and_not_before(server, db):
    db.put_many({f"short/{number}": "" for number in range(3)}, ttl=HOUR)
    db.put("long", "", ttl=3 * HOUR)
    db.put("permanent", "")
    with db.watch("long") as watch:
        server.advance(timedelta(hours=1))
        assert db.children() == [b"long", b"permanent"]
        assert HOUR < db.ttl("long") <= 2 * HOUR
        # A restart gives each lease extra time, which must not outlast its TTL here.
        db.put("young", "", ttl=2 * HOUR)
        server.restart()
        server.advance(2 * HOUR)
        assert db.children() == [b"permanent"]
        assert watch.get(timeout=30).key == b"long"


def test_delayed_and_failed_jobs_become_due(server, db):
    queue = db.queue("queues/jobs")
    queue.put("job", delay=HOUR)
    server.advance(HOUR / 2)
    assert queue.counts().delayed == 1
    server.advance(HOUR / 2)
    with pytest.raises(KeyError), queue.claim(retry_delay=HOUR, timeout=30):
        raise KeyError
    assert queue.counts().delayed == 1
    server.advance(HOUR)
    assert queue.counts().waiting == 1


def test_what_a_live_client_keeps_alive_stays(server, db):
    queue = db.queue("queues/jobs")
    queue.put("job")
    with db.lock("locks/a"), queue.claim(), db.register("api/1", "up"), db.lease(60) as lease:
        before = set(db.leases())
        server.advance(HOUR)
        assert set(db.leases()) == before
        assert lease.refresh() == 60
    assert queue.counts() == (0, 0, 0, 0)


async def test_an_asyncio_client_keeps_its_lease_until_it_is_closed(server, db):
    async with pykvd.AsyncClient(server.endpoint) as client:
        lease = await client.lease(60)
        lease.keep_alive()
        server.advance(HOUR)
        assert db.leases() == [lease.id]
    server.advance(HOUR)
    assert db.leases() == []


def test_a_lease_expires_if_it_is_let_go_or_renewed_only_by_hand(server, db):
    with server.client() as closed:
        closed.lease(60).keep_alive()
    dropped = db.lease(60)
    dropped.keep_alive()
    dropped.let_go()
    by_hand = db.lease(HOUR)
    for _ in range(2):
        server.advance(HOUR * 0.6)
        by_hand.refresh()
    assert db.leases() == [by_hand.id]
    server.advance(HOUR)
    assert db.leases() == []


def test_a_lease_is_spared_between_its_grant_and_its_first_renewal(server, db, monkeypatch):
    """As for a worker thread that claims a job just when the test advances the time."""
    write, adopt = expiring.write_with_leases, Session.adopt
    advanced = []

    def write_and_advance(*arguments):
        response = yield from write(*arguments)
        advanced.append(server.advance(HOUR))
        return response

    def advance_and_adopt(*arguments):
        advanced.append(server.advance(HOUR))
        adopt(*arguments)

    monkeypatch.setattr(expiring, "write_with_leases", write_and_advance)
    monkeypatch.setattr(Session, "adopt", advance_and_adopt)
    with db.lock("locks/a"), db.register("api/1", "up"):
        assert (len(advanced), len(db.leases())) == (2, 2)


def test_in_a_cluster_only_the_leader_advances():
    with pykvd.serve_cluster(2) as cluster, cluster.client() as db:
        db.put("k", "", ttl=HOUR)
        leader = cluster.leader()
        with pytest.raises(RuntimeError, match="only the leader"):
            next(each for each in cluster if each is not leader).advance(HOUR)
        leader.advance(HOUR)
        assert db.get("k") is None


def test_wrong_durations_and_a_stopped_server_are_refused(server):
    for wrong in (-1, float("nan"), float("inf")):
        with pytest.raises(ValueError, match="seconds: "):
            server.advance(wrong)
    with pytest.raises(TypeError, match="seconds: "):
        server.advance("1h")
    server.stop()
    with pytest.raises(RuntimeError, match="not running"):
        server.advance(1)
