"""The everyday calls under `pykvd.open`, whose `get` answers from memory."""

import pykvd


def test_a_cached_get_sees_the_result_of_each_kind_of_convenience_write(path):
    with pykvd.open(path) as whole:
        db = whole.namespace("app/")
        writes = [
            (lambda: db.put_if_absent("k", "1", ttl=600), "1"),
            (lambda: db.compare_and_swap("k", db.get("k"), "2", lease=0), "2"),
            (lambda: db.put_many({"k": "3", "l": ""}), "3"),
            (lambda: db.undo("k"), "2"),
            (lambda: db.delete("", prefix=True), None),
            (lambda: db.undo("", prefix=True), "2"),
        ]
        for write, value in writes:
            db.get("k")
            write()
            assert db.get_text("k") == value
        assert db.touch("k", 600)
        assert (db.get("k").lease != 0, db.ttl("k") <= 600) == (True, True)
        assert (list(db.get_many(["k", "l", "m"])), len(db.history("k"))) == (["k", "l"], 7)


def test_a_cached_get_sees_the_result_of_a_revert(path):
    with pykvd.open(path) as db:
        good = db.put("k", "good").revision
        db.put_many({"k": "bad", "new": "bad"})
        assert (db.get_text("k"), db.get_text("new")) == ("bad", "bad")
        db.revert("", revision=good, prune=True)
        assert (db.get_text("k"), db.get_text("new")) == ("good", None)


def test_queues_and_semaphores_work_under_pykvd_open(path):
    with pykvd.open(path) as db, db.semaphore("s", 2), db.semaphore("s", 2):
        assert not db.semaphore("s", 2).acquire(blocking=False)
        queue = db.queue("q")
        first, *_ = queue.put_many(["a", "b", "c"])
        db.txn().then(queue.put_operation("d", delay=600)).commit()
        assert queue.cancel(first)
        with queue.claim() as item:
            assert (item, tuple(queue.counts())) == (b"b", (1, 1, 1, 0))
        assert queue.clear() == 2
