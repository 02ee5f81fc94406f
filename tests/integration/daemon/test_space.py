"""History gives way to writes, and a full disk stops only writes."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

import pykvd
from pykvd.client.errors import NoSpace
from tests.harness import wait_until
from tests.integration.daemon.disks import on_disk
from tests.integration.daemon.processes import log_of

QUOTA = 4 << 20
VALUE = bytes(100_000)


def overwrite(db, times):
    for _ in range(times):
        db.put("state", VALUE)


def test_history_is_compacted_so_that_fast_overwrites_never_hit_the_quota(path):
    with pykvd.open(path, pykvd.Config(quota_backend_bytes=QUOTA), timeout=60) as db:
        with ThreadPoolExecutor(4) as pool:
            writers = [pool.submit(overwrite, db, 150) for _ in range(4)]
            while not all(each.done() for each in writers):
                with db.lock("job"):
                    db.put("token", "", ttl=60)
        assert [each.result() for each in writers]
        assert not db.maintenance.alarms()
    assert "storing new hash" not in log_of(path)  # writers would wait for it


def test_an_explicit_compaction_retention_can_cause_nospace_which_clears_once_it_is_unset(path):
    config = pykvd.Config(quota_backend_bytes=QUOTA, auto_compaction_retention="1h")
    with pykvd.open(path, config) as db:
        with pytest.raises(NoSpace):
            overwrite(db, 5000)
        assert db.get("state", revision=2)
    db.wait_stopped()
    with pykvd.open(path, replace(config, auto_compaction_retention="")) as db:
        wait_until(lambda: not db.maintenance.alarms(), "the alarm's end", pause=0.05)
        overwrite(db, 1)


def test_reads_go_on_while_another_program_keeps_the_disk_full(path):
    code = """
db = pykvd.open(path, timeout=60)
db.put("kept", "v"), db.put("deleted", "v"), db.put("token", "v", ttl=2)
fill()
with pytest.raises(NoSpace):
    for written in range(1000):
        db.put(f"k/{written}", bytes(100_000))
assert db.get_text("kept") == "v" and starts(path) == 1
with (path / "daemon" / "settings.json").open("a") as file:
    file.write(" ")  # a start would write it anew, as on another mount
for stop in (lambda: kill(path), lambda: db.wait_stopped()):
    stop(), db.close(), fill()
    db = pykvd.open(path, timeout=60)
    assert db.get_text("kept") == "v" and all(db.get(f"k/{n}") for n in range(written))
    with pytest.raises(NoSpace):
        for _ in range(100):
            db.put("more", bytes(1 << 20))
assert db.delete("deleted")
wait_until(lambda: not db.get("token"), "the token's end", pause=0.05)
other.unlink()
db.put("more", bytes(1 << 20))
db.wait_stopped()
"""
    on_disk(path, "32m", code)


def test_locks_and_queue_claims_work_on_a_full_disk_until_reserved_space_is_used_up(path):
    code = """
db = pykvd.open(path, timeout=60)
queue = db.queue("q")
for _ in range(20):
    queue.put("job")
fill()
with pytest.raises(NoSpace):
    while True:
        db.put("k", bytes(1000))
with db.lock("clean-up"):
    for _ in range(20):
        with queue.claim(blocking=False, attempts=3):
            pass
with pytest.raises(NoSpace):
    for _ in range(1000):
        with db.lock("x" * 20_000):
            pass
assert db.delete("k") and not db.count("q#/", prefix=True) and starts(path) == 1
other.unlink()
db.wait_stopped()
"""
    on_disk(path, "32m", code)


def test_a_queue_that_has_filled_the_quota_can_still_be_drained(path):
    with pykvd.open(path, pykvd.Config(quota_backend_bytes=QUOTA), timeout=60) as db:
        queue, count = db.queue("q"), 0
        with contextlib.suppress(NoSpace):
            while True:
                queue.put(VALUE)
                count += 1
        with db.lock("clean-up"):
            for _ in range(count):
                with queue.claim(blocking=False, attempts=3):
                    pass
        assert not db.count("q#/", prefix=True)


def test_deleting_keys_on_a_full_disk_shrinks_the_database_file_and_allows_writes_again(path):
    code = """
db = pykvd.open(path, timeout=60)
with pytest.raises(NoSpace):
    for number in range(1000):
        db.put(f"k/{number}", bytes(500_000))
        db.maintenance.hash()  # commits, so that the disk is used up, not only promised
db.delete("k/", prefix=True)
wait_until(lambda: db.maintenance.status().db_size < 1 << 20, "a small file", 30, 0.05)
db.put("more", bytes(1 << 20))
assert starts(path) == 1
db.wait_stopped()
"""
    on_disk(path, "80m", code)


def test_a_store_that_has_filled_its_disk_takes_writes_again_once_most_keys_are_deleted(path):
    """The lasting keys are more than the disk has free, so only the preallocation can give room."""
    code = """
db = pykvd.open(path, timeout=60)
with pytest.raises(NoSpace):
    for number in range(1000):
        db.put(f"{'lasting' if number < 12 else 'burst'}/{number}", bytes(1_000_000))
        db.maintenance.hash()  # commits, so that the disk is used up, not only promised
fill()
db.delete("burst/", prefix=True)

def is_writable():
    with contextlib.suppress(NoSpace):
        return db.put("more", bytes(1 << 20))

wait_until(is_writable, "a write", 30, 0.05)
assert [each.value for each in db.range("lasting/", prefix=True)] == [bytes(1_000_000)] * 12
assert starts(path) == 1
db.wait_stopped()
"""
    on_disk(path, "160m", code)


@pytest.mark.long
@pytest.mark.needs_cpu
def test_history_does_not_fill_a_disk_that_is_smaller_than_the_quota(path):
    code = """
db = pykvd.open(path, timeout=60)
for _ in range(3000):
    db.put("state", bytes(300_000))
assert starts(path) == 1
db.wait_stopped()
"""
    on_disk(path, "400m", code)
