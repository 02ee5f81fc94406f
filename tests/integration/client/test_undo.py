"""Which deletion an undo means, beside an application."""

import pickle
import re
import threading
from contextlib import nullcontext
from datetime import timedelta
from functools import partial

import pytest

from pykvd.client import AmbiguousUndo, Client, KeyChanged, LeaseNotFound, NothingToUndo, errors
from pykvd.client.history.undoing_prefix import PrefixUndo
from tests.harness import PYKVD, old_queues, running, wait_until

DATA = {f"item/{number:02}": str(number) for number in range(20)}


@pytest.fixture
def rescuer(make, server, name):
    """Another client, which does not know what the first has deleted."""
    return make(server.endpoint).namespace(name)


def values(db):
    return {kv.key.decode(): kv.value.decode() for kv in db.range("", prefix=True)}


def accident(db, data=DATA):
    db.put_many(data)
    return db.delete("", prefix=True).revision


def everyday_work(db):
    with db.lock("lock"), db.semaphore("slots", 2):
        pass
    with db.lease(600) as lease:
        with db.lock("shared", lease=lease):
            pass
        election = db.election("leader", lease=lease)
        election.campaign("me")
        election.resign()
    with db.register("services/api", "here"):
        pass
    barrier = db.barrier("gate")
    barrier.hold()
    barrier.release()
    with db.double_barrier("meeting", 1):
        pass
    jobs, urgent = db.queue("jobs"), db.priority_queue("urgent")
    jobs.put_many(["a", "b"])
    jobs.get()
    with jobs.claim(attempts=3):
        pass
    urgent.put("c", 1)
    urgent.get()
    jobs.cancel(jobs.put("d", delay=600))


def test_undo_restores_a_mass_deletion_and_ignores_lock_releases_and_lease_expiries(app, rescuer):
    everyday_work(app)
    revision = accident(app)
    everyday_work(app)
    app.put_many({"sessions/a": "1", "sessions/b": "2"}, ttl=600)
    app.existing_lease(app.get("sessions/a").lease).revoke()  # as an expiry
    assert values(app) == {}
    done = rescuer.undo("", prefix=True)
    assert (done.revision, values(app)) == (revision, DATA)
    # The barrier, and the jobs that ended without a claim.
    assert [(each.revision > revision, each.missing) for each in done.other_deletions] == [
        (True, 1)
    ] * 3
    everyday_work(app)
    again = rescuer.undo("", prefix=True)
    assert (again.revision, again.changes, values(app)) == (revision, [], DATA)


def test_undo_raises_if_keys_were_deleted_only_by_normal_use_of_locks_and_other_recipes(
    app, rescuer
):
    everyday_work(app)
    with pytest.raises((NothingToUndo, LeaseNotFound)):
        rescuer.undo("", prefix=True)
    assert values(app) == {}


def test_undo_of_a_prefix_does_not_restore_an_expired_key_even_when_told_to_drop_leases(
    app, rescuer
):
    accident(app)
    app.put("session", "1", ttl=2)
    wait_until(lambda: app.get("session") is None, "the expiry")
    rescuer.undo("", prefix=True, without_lease=True)
    assert values(app) == DATA


def test_undo_does_not_restore_a_deleted_lock_key(app, rescuer):
    with app.lease(600) as lease:
        lock = app.lock("lock", lease=lease, on_lost="ignore")
        with lock:
            key = app.range("lock/", prefix=True)[0].key
            accident(app)
        assert rescuer.undo("", prefix=True).held == [key]
        assert values(app) == DATA


def key_by_key(db):
    return [db.delete(key).revision for key in DATA]


def folder_by_folder(db):
    return [db.delete(folder, prefix=True).revision for folder in ("item/0", "item/1")]


def before_a_key_of_the_application(db):
    first = db.delete("", prefix=True).revision
    db.put("cursor", "1")
    return [first, db.delete("cursor").revision]


def twice(db):
    first = db.delete("", prefix=True).revision
    db.put_many({"a": "1", "b": "2"})
    second = db.delete("", prefix=True).revision
    with db.lock("lock"):
        return [first, second]


@pytest.mark.parametrize("delete", [key_by_key, before_a_key_of_the_application, twice])
def test_undo_with_several_candidate_deletions_raises_and_lists_them(app, rescuer, kind, delete):
    app.put_many(DATA)
    revisions = delete(app)
    with pytest.raises(AmbiguousUndo, match=f"revision {revisions[0]}.* deleted") as refusal:
        rescuer.undo("", prefix=True)
    listed = refusal.value.deletions
    assert ([each.revision for each in listed], values(app)) == (revisions, {})
    assert all(bool(each.time) == (kind is PYKVD) for each in listed)
    for each in listed[:1] + listed[:0:-1]:
        assert len(rescuer.undo("", prefix=True, revision=each.revision).changes) == each.missing
    assert DATA.items() <= values(app).items()


def test_undo_of_a_partial_deletion_followed_by_a_put_raises_and_names_its_revision(app, rescuer):
    app.put_many(DATA)
    revision = app.delete("item/1", prefix=True).revision
    app.put("cursor", "1")
    with pytest.raises(NothingToUndo, match=f"revision {revision}.*: 10 deleted, 10 still missing"):
        rescuer.undo("", prefix=True)


def test_second_undo_of_a_prefix_raises_ambiguous_undo_if_another_key_was_deleted_since(
    app, rescuer
):
    accident(app)
    rescuer.undo("", prefix=True)
    revision = app.delete("item/00").revision
    with pytest.raises(AmbiguousUndo, match=f"revision {revision}"):
        rescuer.undo("", prefix=True)


def test_undo_of_its_own_deletion_reports_an_earlier_one(app):
    earlier, small = accident(app), {"a": "1", "b": "2"}
    accident(app, small)
    done = app.undo("", prefix=True)
    assert [(each.revision, each.missing) for each in done.other_deletions] == [(earlier, 20)]
    assert values(app) == small


@pytest.fixture
def late(monkeypatch):
    monkeypatch.setattr("pykvd.client.history.undo_choice.AT_ONCE", timedelta(seconds=-5))


def offered(name, text):
    """The revisions of a message's reverts, whose prefix needs the namespace, and their counts."""
    command = f"`pykvctl revert '{re.escape(name)}' --rev (\\d+)` for (\\d+) key"
    return {int(revision): int(count) for revision, count in re.findall(command, str(text))}


def follow(db, name, text):
    """Make the first revert for the most keys."""
    counts = offered(name, text)
    db.revert("", revision=max(counts, key=counts.get))


def test_nothing_to_undo_error_lists_suggested_revert_commands_newest_revision_first(app, name):
    app.put_many(DATA)
    first = app.put("cart", "1").revision
    app.delete("cart")
    good = app.put("orders", "1").revision
    app.delete("item/", prefix=True)
    app.put("orders", "2")
    with pytest.raises(NothingToUndo) as refusal:
        app.undo("", prefix=True)
    assert [*offered(name, refusal.value.__notes__[-1]).items()] == [(good, 20), (first, 21)]


def a_clean_up(db):
    db.put_many({"tmp/a": "1", "tmp/b": "2", "zone": "3"})
    db.delete("tmp/", prefix=True)


def a_larger_accident(db):
    accident(db, {f"old/{number}": "1" for number in range(50)})


def a_repaired_accident(db):
    accident(db)
    db.undo("", prefix=True)


def a_single_key(db):
    db.put_many({"tmp": "1", "zone": "3"})
    db.delete("tmp")


@pytest.mark.usefixtures("late")
@pytest.mark.parametrize("deleted", ["", "item/1"])
@pytest.mark.parametrize("earlier", [id, a_single_key, a_repaired_accident])
def test_undo_of_a_prefix_restores_its_only_deletion_of_several_keys(
    app, rescuer, earlier, deleted
):
    earlier(app)
    app.put_many(DATA)
    revision = app.delete(deleted, prefix=True).revision
    assert rescuer.undo("", prefix=True).revision == revision
    assert DATA.items() <= values(app).items()


def test_undo_restores_a_new_deletion_rather_than_an_older_deletion_already_undone(app):
    a_repaired_accident(app)
    revision = app.delete("item/1", prefix=True).revision
    assert (app.undo("", prefix=True).revision, values(app)) == (revision, DATA)


def a_folder(db):
    db.put_many(DATA)
    db.delete("item/1", prefix=True)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (a_clean_up, accident),
        (a_clean_up, a_folder),
        (a_larger_accident, accident),
        (a_larger_accident, a_folder),
        (accident, a_clean_up),
    ],
)
def test_undo_lists_two_deletions_with_their_calls_whichever_is_later(app, rescuer, first, second):
    first(app)
    second(app)
    before = values(app)
    with pytest.raises(AmbiguousUndo) as refusal:
        rescuer.undo("", prefix=True)
    revisions = [each.revision for each in refusal.value.deletions]
    calls = re.findall(r"`undo\(b'', prefix=True, revision=(\d+)\)`", str(refusal.value))
    assert (len(revisions), list(map(int, calls)), values(app)) == (2, revisions, before)
    for revision in revisions:
        assert rescuer.undo("", prefix=True, revision=revision).changes


@pytest.mark.usefixtures("late")
def test_undo_finds_a_mass_deletion_despite_later_puts(app, rescuer):
    revision = accident(app)
    app.put("cursor", "1")
    assert rescuer.undo("", prefix=True).revision == revision


def in_three_steps(db):
    for prefix in ("item/00", "item/0", ""):
        db.delete(prefix, prefix=True)


def reseeded(db):
    db.delete("", prefix=True)
    db.put_many(dict.fromkeys(DATA, "default"))


def overwritten(db):
    db.put_many(dict.fromkeys(DATA, "bad"))


def partly_deleted_again(db):
    db.delete("", prefix=True)
    db.put_many({"item/00": "later", "cursor": "1"})
    db.delete("item/00")


def moved_and_deleted(db):
    for key in DATA:
        db.put(f"new/{key}", "moved")
        db.delete(key)
    db.delete("new/", prefix=True)


def expired(db):
    for key in DATA:
        with db.lease(600) as lease:
            db.put(key, "bad", lease=lease.id)


def expired_before_a_clean_up(db):
    db.put("zone", "1")
    expired(db)
    a_clean_up(db)


def test_undo_of_keys_overwritten_with_an_expired_lease_raises_and_suggests_a_working_revert(
    app, name
):
    app.put_many(DATA)
    expired(app)
    with pytest.raises(LeaseNotFound) as refusal:
        app.undo("", prefix=True)
    follow(app, name, refusal.value.__notes__[-1])
    assert values(app) == DATA


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize(
    "damage",
    [
        folder_by_folder,
        in_three_steps,
        reseeded,
        partly_deleted_again,
        moved_and_deleted,
        expired_before_a_clean_up,
    ],
)
def test_a_partial_or_refused_undo_names_a_revert_that_restores_the_rest(
    app, rescuer, name, damage, is_own
):
    app.put_many(DATA)
    damage(app)
    undo = partial((app if is_own else rescuer).undo, "", prefix=True)
    if damage is folder_by_folder or (damage is in_three_steps and not is_own):
        with pytest.raises(AmbiguousUndo) as refusal:
            undo()
        follow(rescuer, name, refusal.value.__notes__[-1])
    else:
        with pytest.warns(RuntimeWarning) as warned:
            undo()
        follow(rescuer, name, warned[0].message)
    assert DATA.items() <= values(app).items()


def test_undo_warns_of_values_that_were_overwritten_since_the_deletion(app, rescuer, name):
    two_keys(app)
    app.put_many(DATA)
    overwritten(app)
    with pytest.warns(RuntimeWarning, match='overwritten since: 20, such as "item/00"') as warned:
        rescuer.undo("", prefix=True)
    follow(rescuer, name, warned[0].message)
    assert DATA.items() <= values(app).items()


@pytest.mark.parametrize("damage", [key_by_key, before_a_key_of_the_application, twice])
def test_an_ambiguous_undo_suggests_a_revert_that_restores_the_data(app, rescuer, name, damage):
    app.put_many(DATA)
    damage(app)
    with pytest.raises(AmbiguousUndo) as refusal:
        rescuer.undo("", prefix=True)
    follow(rescuer, name, refusal.value.__notes__[-1])
    assert values(app) == DATA


def test_undo_that_restores_all_deleted_keys_gives_no_warning_even_when_repeated(app, recwarn):
    with app.lock("lock", on_lost="ignore"):
        accident(app)
    app.put("new", "1")
    for _ in range(2):
        app.undo("", prefix=True)
    assert not recwarn.list


def test_undo_warns_of_keys_whose_lease_has_ended(app):
    with app.lease(600) as lease:
        app.put("session", "1", lease=lease.id)
        accident(app)
    with pytest.warns(RuntimeWarning, match='(?s)lease has ended: 1, such as "session".*revert'):
        app.undo("", prefix=True)


@pytest.mark.parametrize(
    ("rewritten", "dry_run"), [([], False), (["cart/1"], True), (["cart/1", "item/00"], False)]
)
def test_undo_that_cannot_restore_all_keys_suggests_a_revert_only_for_unleased_keys(
    app, name, rewritten, dry_run
):
    app.put_many(DATA)
    with app.lease(600) as lease:
        for key in ("cart/1", "cart/2"):
            app.put(key, "1", lease=lease.id)
        good = app.delete("", prefix=True).revision - 1
    app.put_many(dict.fromkeys(rewritten, "other"))
    with pytest.warns(RuntimeWarning) as warned:
        app.undo("", prefix=True, dry_run=dry_run)
    text, expected = str(warned[0].message), {good: 1} if "item/00" in rewritten else {}
    assert (offered(name, text), text.count(" --rev ")) == (expected, len(expected))


@pytest.mark.parametrize("is_named", [False, True])
def test_an_undo_refused_for_ended_leases_does_not_suggest_a_revert(app, is_named):
    with app.lease(600) as first, app.lease(600) as second:
        app.put("cart/1", "1", lease=first.id)
        app.put("cart/2", "2", lease=second.id)
        revision = app.delete("", prefix=True).revision
    with pytest.raises(LeaseNotFound) as refusal:
        app.undo("", prefix=True, revision=revision * is_named)
    assert " --rev " not in str(refusal.value.__notes__)


def test_undo_picks_the_clients_own_deletion_despite_concurrent_deletions_by_others(app, rescuer):
    """Also where the history alone would leave a doubt, or show only everyday work."""
    accident(app)
    stop = threading.Event()

    def application():
        while not stop.is_set():
            rescuer.put("cursor", "1")
            rescuer.delete("cursor")

    thread = threading.Thread(target=application)
    thread.start()
    try:
        for write in (lambda: app.put("one", "1"), lambda: app.queue("jobs").put("job")) * 2:
            write()
            deleted = app.delete("", prefix=True, prev_kv=True)
            assert app.undo("", prefix=True).revision == deleted.revision
            wanted = {kv.key for kv in deleted.previous} - {b"cursor"}
            assert {kv.key for kv in app.range("", prefix=True)} - {b"cursor"} == wanted
            app.delete("", prefix=True)
    finally:
        stop.set()
        thread.join()


def a_job(db):
    db.queue("mail").put("invoice")


def an_empty_key(db):
    db.put("maintenance", "")


def a_long_id(db):
    db.put("orders/1798742704817496517", "paid")


def a_service(db):
    lease = db.lease(600)
    db.put(f"services/{lease.id:x}", "10.0.0.1:80", lease=lease.id)


def doubtful(db, write):
    """Delete a prefix whose only key an application might have deleted too."""
    write(db)
    had = values(db)
    return db.delete("", prefix=True).revision, had


def cleared_jobs(db):
    db.queue("mail").put_many(["a", "b", "c"])
    db.queue("mail").clear()


def two_keys(db):
    accident(db, {"a": "1", "b": "2"})


@pytest.mark.parametrize("write", [a_job, an_empty_key, a_long_id, a_service])
def test_undo_restores_a_single_deleted_key_that_resembles_a_queue_job_or_lock_key(
    app, rescuer, write
):
    accident(app)
    rescuer.undo("", prefix=True)
    with app.lease(600) as lease:  # the repaired keys end without a deletion that lacks them
        for key in DATA:
            app.put(key, "", lease=lease.id)
    revision, had = doubtful(app, write)
    for _ in range(2):
        assert (rescuer.undo("", prefix=True).revision, values(app)) == (revision, had)


@pytest.mark.parametrize(
    ("earlier", "write"),
    [(cleared_jobs, a_job), (two_keys, an_empty_key), (two_keys, a_service)],
)
def test_undo_raises_as_ambiguous_if_a_key_resembling_a_queue_job_or_lock_was_deleted_last(
    app, rescuer, earlier, write
):
    earlier(app)
    revision, had = doubtful(app, write)
    with pytest.raises(AmbiguousUndo) as refusal:
        rescuer.undo("", prefix=True)
    _, last = refusal.value.deletions
    assert (last.revision, values(app)) == (revision, {})
    rescuer.undo("", prefix=True, revision=revision)
    assert values(app) == had


def test_undo_raises_and_names_the_revision_if_a_deleted_queue_job_may_have_been_consumed(
    app, rescuer
):
    cleared_jobs(app)
    rescuer.undo("", prefix=True)
    for _ in range(3):
        app.queue("mail").get()
    revision, _ = doubtful(app, a_job)
    with pytest.raises(NothingToUndo, match=f"revision {revision}.*1 still missing"):
        rescuer.undo("", prefix=True)
    assert values(app) == {}


@pytest.mark.parametrize(("earlier", "error"), [(accident, AmbiguousUndo), (id, NothingToUndo)])
@pytest.mark.usefixtures("late")
def test_undo_long_after_a_single_queue_job_was_deleted_raises_and_names_the_revision(
    app, rescuer, kind, earlier, error
):
    earlier(app)
    revision, _ = doubtful(app, a_job)
    with pytest.raises(error, match=f"revision {revision}") if kind is PYKVD else nullcontext():
        rescuer.undo("", prefix=True)


def test_undo_finds_nothing_to_restore_after_a_completed_queue_job_and_an_election_resign(
    app, rescuer
):
    a_job(app)
    with app.queue("mail").claim():
        pass
    with app.lease(600) as lease:
        election = app.election("leader", lease=lease)
        election.campaign("me")
        election.resign()
        with pytest.raises(NothingToUndo) as refusal:
            rescuer.undo("", prefix=True)
    assert not refusal.value.deletions


def test_undo_of_the_clients_own_deletion_also_reports_a_later_deletion_by_another_client(
    app, rescuer
):
    own = accident(app)
    later, _ = doubtful(rescuer, a_job)
    done = app.undo("", prefix=True, dry_run=True)
    assert (done.revision, [each.revision for each in done.other_deletions]) == (own, [later])
    last = accident(rescuer, {"a": "1", "b": "2"})
    with pytest.raises(AmbiguousUndo) as refusal:
        app.undo("", prefix=True)
    assert {own, last} <= {each.revision for each in refusal.value.deletions}


@pytest.mark.filterwarnings("error")
def test_the_end_of_a_scheduled_run_is_no_deletion_to_undo(server, name):
    stop = threading.Event()
    with Client(server.endpoint) as client:
        db = client.namespace(name)
        db.put_many(DATA)
        db.schedule("report", timedelta(days=1), lambda *_: stop.set(), stop=stop)
        before = values(db)
        db.delete("", prefix=True)
        assert not db.undo("", prefix=True).other_deletions
        assert values(db) == before


def test_undo_at_a_given_revision_restores_a_deleted_service_registration_but_no_lock_keys(
    app, rescuer
):
    a_service(app)
    service = values(app)
    with app.lease(600) as lease:
        app.put(f"etcd-lock/{lease.id:x}", "", lease=lease.id)
        with app.lock("lock", lease=lease, on_lost="ignore"):
            revision = accident(app)
        assert (len(rescuer.undo("", prefix=True).held), values(app)) == (3, DATA)
        rescuer.undo("", prefix=True, revision=revision, without_lease=True)
        assert values(app) == DATA
        assert len(rescuer.undo("", prefix=True, revision=revision).held) == 2
        assert values(app) == DATA | service


def test_undoing_the_release_of_a_lock_raises_nothing_to_undo(app, rescuer):
    with app.lease(600) as lease:
        with app.lock("lock", lease=lease):
            pass
        revision = app.history("", prefix=True)[-1].revision
        with pytest.raises(NothingToUndo, match=r"none of the missing keys.*lock"):
            rescuer.undo("", prefix=True, revision=revision)
        assert values(app) == {}


@pytest.mark.parametrize("written", [["item/07"], list(DATA)], ids=["one", "all"])
def test_an_undo_skips_keys_that_are_written_just_before_it_restores_them(
    app, server, name, monkeypatch, written
):
    accident(app)
    restore = PrefixUndo._restore

    def after_another_client(undo, revision, pairs):
        with Client(server.endpoint) as other:
            other.namespace(name).put_many(dict.fromkeys(written, "theirs"))
        return restore(undo, revision, pairs)

    monkeypatch.setattr(PrefixUndo, "_restore", after_another_client)
    with pytest.warns(RuntimeWarning, match="changed since"):
        result = app.undo("", prefix=True)
    assert result.skipped == [key.encode() for key in written]
    assert len(result.changes) == len(DATA) - len(written)
    assert values(app) == DATA | dict.fromkeys(written, "theirs")


def test_an_undo_that_fails_midway_reports_how_many_keys_it_restored(make, kind):
    with running(kind, ["--max-request-bytes=20000"]) as server:
        db = make(server.endpoint)
        db.put_many(dict.fromkeys("ab", "v" * 15_000))
        db.put("c", "v" * 19_970)  # fits into a put, but not into a transaction
        revision = db.delete("", prefix=True).revision
        with pytest.raises(
            errors.RequestTooLarge, match=f"at least 2 of 3 keys.*revision={revision}"
        ):
            db.undo("", prefix=True)


def test_undo_after_adding_a_ttl_to_a_key_removes_the_ttl_and_keeps_the_current_value(app):
    app.put("k", "v1")
    app.put("k", "v2")
    app.touch("k", 600)
    with pytest.warns(RuntimeWarning, match="only the expiry"):
        done = app.undo("k")
    assert (app.get_text("k"), app.get("k").lease, done.earlier.value) == ("v2", 0, b"v1")


def test_undo_raises_if_it_can_restore_none_of_the_deleted_keys(app, rescuer):
    with app.lease(600) as lease:
        app.put("a", "1", lease=lease.id)
        app.put("b", "2", lease=lease.id)
        first = app.delete("", prefix=True).revision
    for db in (app, rescuer):
        with pytest.raises(LeaseNotFound, match="none of the missing keys"):
            db.undo("", prefix=True)
    assert len(rescuer.undo("", prefix=True, without_lease=True).changes) == 2
    rescuer.delete("", prefix=True)
    with pytest.raises(KeyChanged, match="deleted again"):
        rescuer.undo("", prefix=True, revision=first)
    assert len(app.undo("", prefix=True).changes) == 2


@pytest.mark.parametrize("deleted", ["", "shop/", "shop/jobs/"])
def test_undo_reports_queue_jobs_that_lose_their_delay(app, deleted):
    """Only the jobs of 0.15.0 and earlier do: a lease has timed their delays."""
    shop = app.namespace("shop/")
    queue = shop.queue("jobs")
    retried, lease = old_queues.item_key(b"jobs"), shop.lease(600)
    shop.put(retried, "retried")
    shop.put(b"__claims/" + retried, "delayed", lease=lease)
    shop.put("jobs/data", "no job")
    delayed = [b"shop/" + retried, b"shop/" + old_queues.put_delayed(shop, b"jobs", "tomorrow")]
    app.delete(deleted, prefix=True)
    assert app.undo(deleted, prefix=True, dry_run=True).old_jobs == delayed
    done = app.undo(deleted, prefix=True)
    assert (done.old_jobs, queue.counts().waiting) == (delayed, 2)
    assert pickle.loads(pickle.dumps(done)).old_jobs == delayed
    _revision, _changes, _skipped, _lease_ended = done
    cancelled = old_queues.put_delayed(shop, b"jobs", "cancelled")
    queue.cancel(cancelled)
    assert app.undo(b"shop/" + cancelled).old_jobs == [b"shop/" + cancelled]


@pytest.mark.parametrize("ttl", [None, 300])
def test_undo_of_a_key_skips_ttl_only_changes_and_restores_the_previous_value(app, ttl):
    app.put("k", "good", ttl=ttl)
    bad = app.put("k", "bad", ttl=ttl).revision
    for _ in range(2):
        app.touch("k", 600)
    assert (app.undo("k").revision, app.get_text("k")) == (bad, "good")
    assert 300 < app.ttl("k") <= 600 if ttl else app.get("k").lease == 0


def test_undo_after_adding_a_ttl_to_a_key_with_no_earlier_value_removes_the_ttl(app):
    app.put("k", "v")
    app.touch("k", 600)
    app.undo("k")
    assert (app.get_text("k"), app.get("k").lease) == ("v", 0)


@pytest.mark.parametrize("without_lease", [False, True])
def test_undo_of_a_leased_key_with_no_earlier_value_raises_and_keeps_its_ttl(app, without_lease):
    with app.lease(600) as lease:
        app.put("k", "bad", lease=lease.id)
        app.touch("k", 300)
    with pytest.raises(LeaseNotFound, match="no other value since it was created"):
        app.undo("k", without_lease=without_lease)
    assert app.ttl("k") <= 300


def test_undo_by_a_prefix_restricted_user_reports_restored_queue_jobs_that_lose_their_delay(
    make, kind
):
    with running(kind, ["--bcrypt-cost=4"]) as server:
        root = make(server.endpoint)
        for user in ("root", "shop"):
            root.auth.add_user(user, "secret")
            root.auth.add_role(user)
            root.auth.grant_role(user, user)
        root.auth.grant_permission("shop", "readwrite", "/shop/", prefix=True)
        root.auth.enable()
        tenant = make(server.endpoint, user="shop", password="secret")
        app = tenant.namespace("/shop/")
        job = b"/shop/" + old_queues.put_delayed(app, b"jobs", "tomorrow")
        revision = accident(app)
        assert tenant.history("/shop/", prefix=True)[-1].revision == revision
        assert tenant.undo("/shop/", prefix=True).old_jobs == [job]
