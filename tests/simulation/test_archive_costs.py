"""Counts the requests and bytes of a server with the default settings, on virtual time.

docs/adr/0026-reading-archives-back.md has the counts, which `pytest -s -m long` prints.
"""

import shutil
import time
from datetime import timedelta

import pytest

from pykvd import Config, backup
from pykvd.store.archive import object_store
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.names import Name, ObjectKind
from pykvd.store.archive.object_store import LOCKED_MAX
from pykvd.store.archive.objects import Archive
from tests.simulation.simulator import archive_accidents
from tests.simulation.simulator.billed_bucket import PAGE, PLACE, PREFIX, serving
from tests.simulation.simulator.clocks import right_time
from tests.simulation.simulator.run import quiet_logs

HOUR, WEEK_HOURS = 3600, 168
CHECK_S = 30
#: In an hour. A log follows the last after 8 s, less the time that its upload took.
CHECKS, LOGS = HOUR // CHECK_S + 1, 465


class Customer:
    """A server and its bucket."""

    def __init__(self, site, bucket):
        self.site, self.bucket, self.server = site, bucket, site.production
        self.server.config = Config(backup_to=PLACE)
        site.place = PLACE

    @property
    def state(self):
        return self.server.archiver.state

    def paths(self, word):
        return sorted(each for each in self.bucket.objects if f"-{word}-" in each)

    @property
    def snapshot(self):
        return Name.parse(self.paths("snapshot")[-1].removeprefix(PREFIX))

    def bill(self, step, *arguments):
        self.bucket.bill.clear()
        step(*arguments)
        return self.bucket.bill.copy()

    def fill(self, size):
        """Leave a stopped store with a recent snapshot of this size."""
        self.server.start()
        for _ in range(5):
            self.server.put(self.site.rng.randbytes(size // 5))
        self.server.stop()
        self.site.wait(HOUR)
        self.server.start(3 * CHECK_S)
        self.server.stop()

    def add_week(self, count):
        """Put objects before the real ones: logs, and a snapshot each hour."""
        objects, paths = self.bucket.objects, self.paths("snapshot")
        first, step = Name.parse(paths[0].removeprefix(PREFIX)), WEEK_HOURS * HOUR * 10**9 // count
        for number in range(count):
            until = first.until - (count - number) * step
            is_log = number % (count // WEEK_HOURS)
            kind = ObjectKind.LOG if is_log else ObjectKind.SNAPSHOT
            name = first._replace(kind=kind, since=until - step, until=until)
            objects[f"{PREFIX}{name}"] = b"log" if is_log else objects[paths[-1]]

    def write_for(self, seconds):
        end = self.site.scheduler.now + seconds
        while self.site.scheduler.now < end:
            self.server.put(self.site.rng.randbytes(100))
            self.site.wait(6)

    def run_briefly(self):
        self.server.start(0.0)
        self.server.put(b"brief")
        self.server.stop()


@pytest.fixture
def customer(tmp_path, monkeypatch):
    site = archive_accidents.Site(0, tmp_path)
    monkeypatch.setattr(time, "time_ns", lambda: right_time(site.scheduler.now))
    monkeypatch.setattr(
        archive_accidents,
        "_WatchedArchive",
        lambda server: Archive.open(PLACE, server.config.backup_key_file),
    )
    with serving(monkeypatch) as bucket, quiet_logs():
        yield Customer(site, bucket)
        site.production.stop()


@pytest.mark.parametrize(
    ("objects", "size", "trouble"),
    [
        (2000, 50_000, "loss, locks"),
        *(
            pytest.param(75_000, 5 * 10**6, e, marks=pytest.mark.long)
            for e in ("", "loss", "locks")
        ),
    ],
)
@pytest.mark.timeout(900)
def test_requests_and_bytes_to_a_bucket_with_a_week_of_backups_stay_within_bounds(
    customer, objects, size, trouble
):
    server, has_loss, has_locks = customer.server, "loss" in trouble, "locks" in trouble
    customer.fill(size)
    customer.add_week(objects)
    customer.bucket.refuses_deletions = has_locks
    if has_loss:
        shutil.rmtree(server.directory)
        customer.fill(size)
    start = customer.bill(server.start, 2.5 * CHECK_S)
    idle = customer.bill(customer.site.wait, HOUR)
    busy = customer.bill(customer.write_for, HOUR)
    assert (bool(customer.state.behind), customer.state.failures) == (has_loss, 0)
    server.put(b"last")
    stop = customer.bill(server.stop)
    print(f"\n{start=}\n{idle=}\n{busy=}\n{stop=}")

    pages = objects // PAGE + 1
    assert [each["whole"] for each in (start, idle, busy, stop)] == [1, 1, 1, 0]
    assert start["LIST"] <= pages + 1 + 3 * (1 + has_loss)
    assert start["GET"] <= 3
    for hour, uploads in (idle, 1), (busy, 1 + LOGS):
        assert 0.9 * uploads <= hour["PUT"] <= uploads
        assert hour["LIST"] <= pages + uploads + CHECKS * (1 + has_loss)
        assert hour["GET"] <= uploads + 1
        assert hour["DELETE"] <= 1 + has_locks * (1 + LOCKED_MAX)
        assert size < hour["down"] <= 2 * hour["up"]
    assert [stop[each] for each in ("PUT", "LIST", "GET", "DELETE")] == [1, 1, 0, 0]


@pytest.mark.parametrize(
    ("status", "code", "is_full"),
    [
        (403, "QuotaExceeded", True),
        (400, "XMinioAdminBucketQuotaExceeded", True),
        (507, "XMinioStorageFull", True),
        (403, "AccessDenied", False),
    ],
)
def test_snapshots_resume_in_a_bucket_at_its_quota_and_a_denial_keeps_the_backups(
    customer, monkeypatch, status, code, is_full
):
    # The library's own retries take real time.
    monkeypatch.setattr(object_store, "RETRY_TIMEOUT", timedelta(0))
    server, bucket = customer.server, customer.bucket
    server.config = Config(backup_to=PLACE, backup_every=10.0, backup_keep="120s")
    server.start()
    server.put(customer.site.rng.randbytes(20_000))
    customer.site.wait(150)
    before = {*customer.paths("snapshot")}
    server.put(customer.site.rng.randbytes(100_000))
    bucket.quota, bucket.refusal = bucket.size, (status, code)
    assert customer.bill(customer.site.wait, 240)["refused"]
    after = {*customer.paths("snapshot")}
    assert bool(after - before) == is_full
    assert is_full or len(before - after) <= 2


@pytest.mark.parametrize("has_disk", [True, False])
def test_a_briefly_running_server_lists_its_backup_bucket_only_once_even_if_it_prunes(
    customer, has_disk
):
    customer.fill(100)
    customer.add_week(WEEK_HOURS)
    oldest = customer.paths("snapshot")[0]
    for _ in range(4):
        customer.site.wait(HOUR)
        if not has_disk:
            shutil.rmtree(customer.server.directory)
            customer.site.restore(customer.server, replaces=False, if_missing=True)
        assert customer.bill(customer.run_briefly)["whole"] == 1
    assert oldest not in customer.bucket.objects or not has_disk


def test_backup_pruning_tries_only_one_delete_per_run_if_the_bucket_refuses_deletions(
    customer,
):
    customer.fill(100)
    history = customer.snapshot.timeline
    for number in range(100):
        link = Link(LinkKind("postponed"), 0, history.number, (0, 0), number + 1)
        customer.bucket.objects[PREFIX + link.path_in(history)] = b"\n"
    customer.bucket.refuses_deletions = True
    for snapshots in (3, 4):
        customer.site.wait(HOUR)
        assert customer.bill(customer.run_briefly)["DELETE"] == 1
        assert [len(customer.paths(each)) for each in ("snapshot", "postponed")] == [snapshots, 100]
    customer.bucket.refuses_deletions = False
    assert customer.bill(customer.run_briefly)["DELETE"] == 2
    assert not customer.paths("postponed")


@pytest.mark.parametrize("kind", ["snapshot", "log"])
@pytest.mark.parametrize("is_resized", [False, True], ids=["missing", "resized"])
def test_a_backup_object_lost_or_truncated_in_the_bucket_triggers_a_new_snapshot(
    customer, kind, is_resized
):
    customer.server.start()
    customer.write_for(2 * CHECK_S)
    path, before = customer.paths(kind)[0], customer.snapshot
    data = customer.bucket.objects.pop(path)
    if is_resized:
        customer.bucket.objects[path] = data[:-1]
    customer.site.wait(CHECK_S + 2)
    assert customer.snapshot.last > before.last


def test_a_missing_backup_decryption_key_stays_reported_without_repeated_bucket_downloads(
    customer, tmp_path
):
    customer.fill(50_000)
    (key := tmp_path / "key").touch(0o600)
    key.write_text("ab" * 32)
    customer.server.config = Config(backup_to=PLACE, backup_key_file=str(key))
    customer.server.start(3 * CHECK_S)
    assert not customer.bill(customer.site.wait, 5 * CHECK_S)["GET"]
    assert customer.state.lacks_key


def test_a_data_loss_report_clears_when_the_lost_datas_backups_are_deleted_from_the_bucket(
    customer,
):
    lost = []
    for _ in range(2):
        customer.run_briefly()
        lost += {each.timeline for each in backup.list(PLACE)} - {*lost}
        shutil.rmtree(customer.server.directory)
    customer.server.start()
    for history in reversed(lost):
        assert history.short in customer.state.behind.text
        objects = customer.bucket.objects
        customer.bucket.objects = {p: objects[p] for p in objects if f"{history}/" not in p}
        assert customer.bill(customer.site.wait, 4 * CHECK_S)["whole"] == 1
    assert not customer.state.behind


def test_listing_a_backup_bucket_advances_the_progress_counter_with_each_page(customer):
    archive, seen = Archive.open(PLACE), []
    customer.bucket.objects = {f"{PREFIX}{number}": b"" for number in range(3 * PAGE)}
    customer.bucket.bill.update = lambda _: seen.append(archive.progress)
    archive.catalog()
    assert seen[0] < seen[1] < seen[2]
