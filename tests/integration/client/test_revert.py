"""`revert` of both clients, against pykvd and etcd."""

import re
import time
from datetime import timedelta
from random import Random
from unittest.mock import Mock

import pytest

from pykvd.client import Client, errors
from pykvd.client.core.engine import Engine
from pykvd.client.history.guarded_writes import GuardedWrites
from tests.harness import PYKVD, old_queues, running, wait_until
from tests.integration.client.reverting import MANY, before_second_write, now, spoil, values


def test_revert_restores_the_keys_of_any_past_revision_and_can_itself_be_reverted(app):
    rng, states = Random(0), {}
    keys = [bytes([a, b]) + end for a in b"\0a\xff" for b in range(150) for end in (b"", b"\0")]
    for _ in range(12):
        app.delete(*sorted(rng.sample(keys, 2)))
        some = rng.sample(keys, rng.choice([5, 600]))
        app.put_many({key: rng.choice([b"", b"\xfe", b"v"]) for key in some})
        states[now(app)] = before = values(app)
        revision, prune = rng.choice(list(states)), rng.random() < 0.5
        then = states[revision]
        planned = app.revert("", revision=revision, prune=prune, dry_run=True)
        done = app.revert("", revision=revision, prune=prune)
        assert (done, values(app)) == (planned, then if prune else before | then)
        newer, same = len(before.keys() - then.keys()), len(before.items() & then.items())
        assert (done.newer, done.deleted, done.unchanged) == (newer, newer * prune, same)
        assert done.added == len(then.keys() - before.keys()) == len(then) - same - done.changed
        again = app.revert("", revision=revision, prune=prune)
        assert again.previous_revision == now(app)
        app.revert("", revision=done.previous_revision, prune=True)
        assert values(app) == before


def test_revert_does_not_make_the_server_count_all_keys_for_each_page(app, monkeypatch):
    app.put_many({str(number): "" for number in range(5000)})
    good = app.delete("", prefix=True).revision - 1
    call, counts = Engine.call, []

    def counting(*args):
        response = yield from call(*args)
        counts.append(response.count)
        return response

    monkeypatch.setattr(Engine, "call", counting)
    assert app.revert("", revision=good, dry_run=True).added == 5000
    assert 5000 <= sum(counts) < 5 * 5000


def test_revert_leaves_leased_keys_unchanged_and_reports_their_number(app):
    with app.lease(600) as lease:
        for key in ("gone", "same", "rewritten", "made permanent"):
            app.put(key, "old", lease=lease.id)
        good = app.put("was permanent", "old").revision
        app.delete("gone")
        app.put("made permanent", "new", lease=0)
        for key in ("rewritten", "was permanent"):
            app.put(key, "new", lease=lease.id)
        with app.lock("lock"):
            before, lock_keys = now(app), app.count("lock", prefix=True)
            with pytest.warns(RuntimeWarning, match='now have a lease.*1, such as "was permanent"'):
                done = app.revert("", revision=good, prune=True)
            assert now(app) == before
    assert (done.leased, done.newer, done.expiring) == (5 + lock_keys, 0, [b"was permanent"])


def test_revert_counts_changed_and_missing_leased_keys_separately(app, name):
    app.put_many(dict.fromkeys("abcd", "good"), ttl=600)
    with app.lock("lock"):
        good = now(app)
    intact = app.revert("", revision=good)
    assert (intact.leased_changed, intact.leased_missing) == (0, 0)
    app.put_many({"a": "bad", "b": "bad", "d": "good", "new": ""}, ttl=600)
    app.delete("c")
    export = f"export '{re.escape(name)}' --rev {good} --with-leased --endpoints=..."
    with pytest.warns(RuntimeWarning, match=export):
        done = app.revert("", revision=good)
    assert (done.leased_changed, done.leased_missing) == (2, 1)


def test_revert_refuses_to_change_sibling_keys_that_its_prefix_also_matches(app):
    good = spoil(app)
    spoilt = values(app)
    with pytest.raises(ValueError, match=r'100, in "100", .*"109" and more;.*any_prefix=True'):
        app.revert("1", revision=good)
    with pytest.warns(RuntimeWarning, match="any_prefix=True"):
        assert app.revert("1", revision=good, dry_run=True).changed == 100
    assert values(app) == spoilt
    assert app.revert("100", revision=good).changed == 1
    assert app.revert("0", revision=good, any_prefix=True).changed == 100


def test_revert_to_a_compacted_revision_raises_and_names_the_oldest_available_revision(
    make, own_server
):
    db = make(own_server.endpoint)
    good = db.put("conf/db", "good").revision
    db.compact(oldest := db.put("other", "").revision)
    db.put("conf/db", "bad")
    with pytest.raises(errors.Compacted, match=f"available revision is {oldest}:") as refusal:
        db.revert("conf/", revision=good)
    assert db.revert("conf/", revision=refusal.value.compact_revision).changed == 1


def test_revert_reports_restored_delayed_jobs_of_old_releases_that_become_available_at_once(app):
    queue = app.queue("jobs")
    app.put(today := old_queues.item_key(b"jobs"), "today")
    delayed = old_queues.put_delayed(app, b"jobs", "tomorrow")
    good = app.delete("", prefix=True).revision - 1
    assert app.revert("jobs/", revision=good).old_jobs == [today, delayed]
    assert queue.counts().waiting == 2


def test_revert_skips_a_concurrently_written_key_until_it_is_run_again(
    app, server, name, monkeypatch
):
    good = spoil(app)
    with Client(server.endpoint) as other:
        before_second_write(monkeypatch, lambda: other.put(name + "399", "theirs"))
        with pytest.warns(RuntimeWarning, match='(?s)1 key that changed during.*"399".*discards'):
            assert app.revert("", revision=good).skipped == [b"399"]
    assert values(app) == MANY | {b"399": b"theirs"}
    assert (app.revert("", revision=good).changed, values(app)) == (1, MANY)


@pytest.mark.parametrize("memory_bytes", [1, 1 << 20], ids=["in a file", "in memory"])
def test_a_compaction_after_the_first_write_takes_nothing_from_a_revert(
    make, own_server, monkeypatch, memory_bytes
):
    monkeypatch.setattr("pykvd.client.history.unwritten.MEMORY_BYTES", memory_bytes)
    db = make(own_server.endpoint)
    good = spoil(db)
    with Client(own_server.endpoint) as other:
        before_second_write(monkeypatch, lambda: other.compact(good + 1))
        db.revert("", revision=good)
    assert values(db) == MANY
    with pytest.raises(errors.Compacted, match="backup restore --into"):
        db.revert("", revision=good)


def test_a_revert_without_room_for_the_old_values_writes_nothing(app, monkeypatch, tmp_path):
    good = spoil(app)
    monkeypatch.setattr("pykvd.client.history.unwritten.MEMORY_BYTES", 10_000)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    with pytest.raises(OSError, match="nothing was written"):
        app.revert("", revision=good)
    assert set(values(app).values()) == {b"bad"}


def test_a_user_restricted_to_a_prefix_can_revert_it_under_low_server_request_limits(make, kind):
    flags = ["--bcrypt-cost=4", "--max-txn-ops=7", "--max-request-bytes=20000"]
    with running(kind, flags) as server:
        root = make(server.endpoint)
        for user in ("root", "shop"):
            root.auth.add_user(user, "secret")
            root.auth.add_role(user)
            root.auth.grant_role(user, user)
        root.auth.grant_permission("shop", "readwrite", "/shop/", prefix=True)
        root.auth.enable()
        tenant = make(server.endpoint, user="shop", password="secret")
        app = tenant.namespace("/shop/")
        app.queue("jobs").put("job")
        app.put_many({str(number): bytes(9000 * (number % 2)) for number in range(30)})
        app.put("k" * 500, bytes(19_300))  # fits into a put, but not with a guard
        had = values(app)
        for db, prefix in ((app, ""), (tenant, "/shop/")):
            good = app.delete("", prefix=True).revision - 1
            db.revert(prefix, revision=good, prune=True)
            assert values(app) == had
        with pytest.raises(errors.PermissionDenied):
            tenant.revert("/", revision=good)


def test_revert_splits_batches_to_the_clients_size_limit_or_names_the_large_key(
    make, server, app, name
):
    small = make(server.endpoint, max_request_bytes=5000).namespace(name)
    good = spoil(app, MANY | {b"large": bytes(6000)})
    with pytest.raises(errors.ResourceExhausted, match='"large" needs a higher'):
        small.revert("", revision=good)
    assert values(app) == MANY | {b"large": b"bad"}


def test_prefix_revert_at_a_key_quota_succeeds_if_prune_deletes_the_keys_created_since(make):
    with running(PYKVD) as server:
        db = make(server.endpoint)
        db.quotas.set("app/", max_keys=len(MANY))
        app = db.namespace("app/")
        app.put_many(MANY)
        good = app.delete("", prefix=True).revision - 1
        app.put_many({b"z" + key: "junk" for key in MANY})
        with pytest.raises(errors.NoSpace) as refused:
            app.revert("", revision=good)
        assert not any("undoes this" in note for note in refused.value.__notes__)
        app.delete("z", "z2")
        with pytest.raises(errors.NoSpace, match=r"at least [1-9].*undoes this"):
            app.revert("", revision=good)
        app.revert("", revision=good, prune=True)
        assert values(app) == MANY


@pytest.mark.parametrize("doubt", ["maybe_applied", "repeated"])
def test_prefix_revert_failing_with_unknown_write_outcome_says_how_to_undo_the_revert(
    app, monkeypatch, doubt
):
    good, error = spoil(app), errors.Unavailable()
    setattr(error, doubt, True)
    monkeypatch.setattr(GuardedWrites, "_commit", Mock(side_effect=error))
    with pytest.raises(errors.Unavailable, match="undoes this"):
        app.revert("", revision=good)


def test_prefix_revert_near_a_byte_quota_succeeds_by_first_restoring_keys_that_get_smaller(make):
    with running(PYKVD) as server:
        db = make(server.endpoint)
        app = db.namespace("app/")
        app.put_many(dict.fromkeys(MANY, "x" * 1000))
        good = app.put("~last", "small").revision
        app.put_many(dict.fromkeys(MANY, ""))
        app.put("~last", "x" * 1000 * len(MANY))
        db.quotas.set("app/", max_bytes=1200 * len(MANY))
        done = app.revert("", revision=good, prune=True)
        assert (done.changed, done.skipped) == (len(MANY) + 1, [])


def test_revert_to_a_time_works_on_pykvd_and_is_unimplemented_on_etcd(app, kind):
    good = app.put("k", "good").revision
    if kind is not PYKVD:
        with pytest.raises(errors.Unimplemented):
            app.revert("", at=timedelta(0))
        return
    wait_until(lambda: app.revision_at(time.time()) >= good, "the time of the write")
    moment = time.time()
    app.put("k", "bad")
    app.revert("", at=moment)
    assert app.get_text("k") == "good"


def test_revert_with_an_invalid_target_raises_and_changes_nothing(app):
    newest = app.put("k", "v").revision
    for options, error, text in (
        ({}, ValueError, "either"),
        ({"revision": 1, "at": timedelta(0)}, ValueError, "either"),
        ({"revision": 0}, ValueError, "revision"),
        ({"revision": "1"}, TypeError, "revision"),
        ({"at": "10m"}, TypeError, "at: "),
        ({"at": time.time() + 3600}, ValueError, "future"),
        ({"revision": newest + 1}, errors.FutureRevision, f"the newest is {newest}"),
    ):
        with pytest.raises(error, match=text):
            app.revert("", prune=True, **options)
    with pytest.warns(RuntimeWarning, match="had no keys"):
        app.revert("", revision=1)
    assert now(app) == newest
