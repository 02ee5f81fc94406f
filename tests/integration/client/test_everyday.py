"""Conditional writes, expiry, many keys at once and the past: both clients, and both servers."""

import asyncio
import math
import time
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

import pykvd
from pykvd.client import Client, Compacted, LeaseNotFound, NothingToUndo, PermissionDenied, errors
from pykvd.common.etcd import methods
from pykvd.pb import rpc_pb2 as rpc
from tests.harness import ETCD, PYKVD, running, wait_until

MIB = 1 << 20


@pytest.fixture
def db(client, name):
    return client.namespace(name)


def values(db):
    return {kv.key.decode(): kv.value.decode() for kv in db.range("", prefix=True)}


def revisions(db):
    return sorted({kv.mod_revision for kv in db.range("", prefix=True, keys_only=True)})


def test_put_if_absent_writes_only_once_and_a_refused_put_leaks_no_lease(db):
    assert db.put_if_absent("k", "first", ttl=30) is True
    leases = set(db.leases())
    assert db.put_if_absent("k", "second", ttl=30) is False
    assert (db.get_text("k"), set(db.leases()) - leases) == ("first", set())
    with db.lease(30) as lease:
        assert db.put_if_absent("leased", "", lease=lease.id)
        assert db.get("leased").lease == lease.id
    assert db.put_if_absent("leased", "again")


def test_compare_and_swap_accepts_an_expected_value_or_an_earlier_read(db):
    assert not db.compare_and_swap("k", "", "no key is no empty value")
    assert db.compare_and_swap("k", db.get("k"), "a", ttl=30)
    read = db.get("k")
    assert not db.compare_and_swap("k", "b", "c")
    assert db.compare_and_swap("k", "a", "b")
    assert db.compare_and_swap("k", b"b", "a")
    assert not db.compare_and_swap("k", read, "the same value is not enough")
    assert db.compare_and_swap("k", db.get("k"), "c")
    assert (db.get_text("k"), db.get("k").lease) == ("c", read.lease)
    assert db.compare_and_swap("k", "c", "permanent", lease=0)
    assert db.ttl("k") == math.inf
    with pytest.raises(ValueError, match=r"^expected: was read from another key"):
        db.compare_and_swap("other", db.get("k"), "")


def test_touch_sets_the_ttl_of_a_key_without_affecting_keys_written_in_the_same_batch(db):
    assert (db.ttl("a"), db.touch("a", 30), db.get("a")) == (None, False, None)
    db.put_many({"a": "1", "b": "2"}, ttl=timedelta(minutes=10))
    db.put("c", "3")
    assert db.ttl("c") == math.inf
    assert db.touch("a", timedelta(hours=1))
    assert db.touch("c", 0.5)
    assert 3000 < db.ttl("a") <= 3600
    assert 0 < db.ttl("b") <= 600
    wait_until(lambda: db.ttl("c") is None, "the key expires")
    assert values(db) == {"a": "1", "b": "2"}


def test_put_json_accepts_the_same_options_as_put(db):
    db.put_json("k", [1], ttl=29.5)
    assert db.existing_lease(lease := db.get("k").lease).ttl == 30
    assert db.put_json("k", [2], ignore_lease=True, prev_kv=True).previous.value == b"[1]"
    assert db.get("k").lease == lease
    db.put_json("k", None, ignore_value=True)
    assert (db.get_json("k"), db.ttl("k")) == ([2], math.inf)


@pytest.mark.in_ci("pykvd-*")
def test_put_many_writes_ten_thousand_keys_in_three_transactions(db):
    mapping = {f"{number:05}": str(number) for number in range(10_000)}
    db.put_many(mapping)
    assert (values(db), len(revisions(db))) == (mapping, 3)
    asked = ["absent", b"00007", *reversed(mapping)]
    found = db.get_many(iter(asked))
    assert list(found) == asked[1:]
    assert all(found[key].value.decode() == value for key, value in mapping.items())
    assert (db.get_many([]), db.put_many({})) == ({}, None)


def test_put_many_of_the_documented_size_uses_one_transaction(client, name):
    mapping = {f"{name}{number:04}": b"" for number in range(4000)}
    each = int(1.3 * MIB) // 4000 - len(f"{name}0000")
    client.put_many(dict.fromkeys(mapping, bytes(each)), ttl=600)
    assert len(revisions(client.namespace(name))) == 1


def test_put_many_takes_values_as_large_as_put_and_reports_partial_writes(db):
    mapping = {"a": bytes(MIB), "b": bytes(3 * MIB // 2 - 200), "c": b"", "d": bytes(MIB)}
    db.put_many(mapping)
    assert {key: kv.value for key, kv in db.get_many(mapping).items()} == mapping
    with pytest.raises(ValueError, match=r"^mapping: b'f' with"):
        db.put_many({"e": "", "f": bytes(2 * MIB)})
    with pytest.raises(errors.RequestTooLarge) as refusal:
        db.put_many({"g": "", "h": bytes(7 * MIB // 4), "i": ""})
    assert (refusal.value.written, refusal.value.maybe_written) == ([b"g"], [])
    assert list(db.get_many(list("efghi"))) == ["g"]


@pytest.mark.in_ci("pykvd-sync-1", "pykvd-async-10")
@pytest.mark.parametrize("max_ops", [1, pytest.param(3, marks=pytest.mark.long), 10])
def test_put_many_and_get_many_adapt_their_batches_to_lower_server_limits(make, kind, max_ops):
    with running(kind, [f"--max-txn-ops={max_ops}", "--max-request-bytes=20000"]) as server:
        db = make(server.endpoint)
        mapping = {f"{number:02}": "v" * 9000 * (number % 2) for number in range(40)}
        db.put_many(mapping, ttl=600)
        assert len(db.leases()) == len(revisions(db))
        assert list(db.get_many(mapping)) == list(mapping)
        db.delete("", prefix=True)
        db.undo("", prefix=True, without_lease=True)
        assert values(db) == mapping


def test_the_convenience_calls_work_within_a_users_prefix_and_are_denied_outside(make, kind):
    with running(kind, ["--bcrypt-cost=4"]) as server:
        root = make(server.endpoint)
        for user in ("root", "shop"):
            root.auth.add_user(user, "secret")
            root.auth.add_role(user)
            root.auth.grant_role(user, user)
        root.auth.grant_permission("shop", "readwrite", "/shop/", prefix=True)
        root.auth.enable()
        tenant = make(server.endpoint, user="shop", password="secret")
        db = tenant.namespace("/shop/")
        assert db.put_if_absent("k", "1", ttl=60)
        assert db.compare_and_swap("k", "1", "2", lease=0)
        assert db.touch("k", 60)
        assert db.ttl("k") <= 60
        assert len(db.history("k")) == 3
        db.delete("", prefix=True)
        assert len(db.undo("", prefix=True, without_lease=True).changes) == 1
        assert list(db.get_many(["k", "l"])) == ["k"]
        mapping = {"/shop/a": bytes(MIB), "/shop/b": bytes(MIB), "/other": "", "/shop/c": ""}
        with pytest.raises(PermissionDenied, match="the first 1 of 4 keys are written") as refusal:
            tenant.put_many(mapping)
        assert (refusal.value.written, list(db.get_many(["a", "b", "c"]))) == ([b"/shop/a"], ["a"])
        for call in (tenant.history, tenant.undo, tenant.ttl, lambda key: tenant.get_many([key])):
            with pytest.raises(PermissionDenied):
                call("/other")


def test_key_history_lists_puts_and_deletes_and_undo_reverts_the_latest_change(db, kind):
    began = datetime.now(UTC) - timedelta(seconds=2)
    made = [db.put("k", "1").revision, db.put("k", "2").revision, db.delete("k").revision]
    history = db.history("k")
    assert [change.revision for change in history] == made
    assert [change.after and change.after.value for change in history] == [b"1", b"2", None]
    assert [change.before for change in history] == [None, history[0].after, history[1].after]
    assert history[0].after.key == b"k"
    assert (began < history[0].time <= datetime.now(UTC)) if kind is PYKVD else not history[0].time
    assert db.undo("k", dry_run=True).changes == [history[-1]]
    assert (db.get("k"), db.undo("k").revision, db.get_text("k")) == (None, made[-1], "2")
    assert db.history("k", limit=2)[0] == history[-1]
    db.undo("k")
    assert db.get("k") is None
    with pytest.raises(NothingToUndo):
        db.undo("never")


@pytest.mark.long
@pytest.mark.etcd
def test_key_history_and_undo_find_recent_changes_on_etcd_after_a_million_other_puts():
    others = {f"other/{number}": "" for number in range(20_000)}
    with running(ETCD) as server, Client(server.endpoint, timeout=120) as db:
        for _ in range(50):
            db.put_many(others)
        for key in ("a", "b", "c"):
            made = [db.put(key, "v").revision, db.delete(key).revision]
            db.put("later", "")
            assert [change.revision for change in db.history(key)] == made
            assert db.undo(key, prefix=True).revision == made[-1]


@pytest.mark.long
@pytest.mark.etcd
@pytest.mark.needs_cpu
def test_history_of_a_very_large_deletion_can_be_read_from_etcd(monkeypatch):
    """In fragments, etcd is silent for minutes."""
    monkeypatch.setattr("pykvd.client.history.replaying.LONGEST_SILENCE_S", 60)
    with running(ETCD) as server, Client(server.endpoint, timeout=120) as db:
        db.put_many({f"app/{number}": "" for number in range(150_000)})
        db.delete("app/", prefix=True)
        assert db.history("app/", prefix=True)[-1].deleted == 150_000


def test_history_and_undo_work_while_a_watch_on_a_future_revision_is_open(db):
    """A server reports no progress on a stream that has such a watch."""
    db.put("k", "v")
    db.delete("k")
    revision = db.put("other", "").revision
    with db.watch("other", start_revision=revision + 1000):
        assert len(db.history("k", timeout=5)) == 2
        assert db.undo("k", prefix=True, timeout=5).changes[0].before.value == b"v"


def test_undo_of_a_prefix_deletion_skips_keys_that_were_written_again_since(db):
    mapping = {f"p/{number:03}": str(number) for number in range(300)}
    db.put_many({**mapping, "p/deleted before": "", "outside": ""})
    db.delete("p/deleted before")
    with db.lease(600) as lease:
        db.put("p/leased", "lives", lease=lease.id)
        with db.lease(600) as other:
            db.put("p/ended", "", lease=other.id)
            deletion = db.delete("p/", prefix=True).revision
        db.put("p/000", "later")
        db.put("p/001", "later, and deleted again")
        db.delete("p/001")
        db.delete("outside")
        done = db.undo("p/", prefix=True)
        assert (done.revision, done.skipped) == (deletion, [b"p/000", b"p/001"])
        assert (len(done.changes), done.lease_ended) == (299, [b"p/ended"])
        del mapping["p/001"]
        assert values(db) == mapping | {"p/000": "later", "p/leased": "lives"}
        assert db.get("p/leased").lease == lease.id
        assert db.undo("p/", prefix=True).changes == []
        again = db.undo("p/", prefix=True, revision=deletion, without_lease=True)
        assert [change.before.key for change in again.changes] == [b"p/ended"]
    with pytest.raises(NothingToUndo, match="at revision"):
        db.undo("p/", prefix=True, revision=deletion + 1)
    db.put("outside", "", lease=0)
    with db.lease(600) as lease:
        db.put("outside", "", lease=lease.id)
    with pytest.raises(LeaseNotFound, match="without_lease"):
        db.undo("outside")


def test_key_history_starts_at_the_compaction_and_undo_of_a_compacted_change_raises(
    make, own_server, kind
):
    db = make(own_server.endpoint)
    db.put_many({"k": "1", "p/a": ""})
    base = db.get("k")
    db.delete("p/", prefix=True)
    db.compact(compacted := db.put("other", "").revision)
    db.put("k", "2")
    history = db.history("k")
    assert (history.compact_revision, history.base, history[0].before) == (compacted, base, base)
    with pytest.raises(NothingToUndo):
        db.undo("p/", prefix=True)
    db.compact(history[0].revision)
    with pytest.raises(Compacted, match="before revision"):
        db.undo("k")
    with pytest.raises(Compacted if kind is PYKVD else errors.Unimplemented):
        db.revision_at(timedelta(days=1))


def test_revision_at_returns_the_revision_of_a_given_time():
    with running(PYKVD) as server, Client(server.endpoint) as db:
        first, then = db.put("k", "1").revision, time.time() + 1.1
        wait_until(lambda: time.time() > then + 1.1, "the resolution of the timeline has passed")
        second = db.put("k", "2").revision
        age = timedelta(seconds=time.time() - then)
        for given in (age, then, datetime.fromtimestamp(then, UTC), datetime.fromtimestamp(then)):  # noqa: DTZ006
            assert db.revision_at(given) == first
        assert db.revision_at(time.time() + 2) == second
        for slip in (600, timedelta(minutes=-10)):
            with pytest.raises(ValueError, match=r"^time: "):
                db.revision_at(slip)


def test_ttl_works_with_a_server_that_omits_leases_from_keys_only_reads():
    """As in etcd 3.7."""

    def unary(path, request, *rest):
        answer = inner.unary(path, request, *rest)
        if path == methods.RANGE.path and rpc.RangeRequest.FromString(request).keys_only:
            (found := rpc.RangeResponse.FromString(answer)).kvs[0].lease = 0
            return found.SerializeToString()
        return answer

    with pykvd.serve(port=None) as server:
        inner = server.transport()
        with Client(
            transport=SimpleNamespace(unary=unary, stream=inner.stream, close=inner.close)
        ) as db:
            db.put("k", "v", ttl=600)
            assert db.ttl("k") <= 600


def test_queue_calls_with_wrong_types_or_another_namespace_raise_and_name_the_argument(client, db):
    queue = db.queue("q")
    with pytest.raises(ValueError, match=r"^then: .* another namespace"):
        client.txn().then(queue.put_operation("v"))
    with pytest.raises(TypeError, match=r"^values: "):
        queue.put_many({"k": "v"})
    with pytest.raises(TypeError, match=r"^retry_delay: "):
        queue.claim(retry_delay=asyncio.sleep)
    assert db.txn().then(queue.put_operation("v")).commit()
