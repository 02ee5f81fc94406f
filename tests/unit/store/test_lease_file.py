"""The ends of leases across kills, reboots, power cuts and clocks that were set."""

import threading

import psutil
import pytest

from pykvd.store.datadir import lease_file
from pykvd.store.datadir.lease_file import AHEAD_S, LeaseFile, Time
from pykvd.store.lessor import Lessor

DAY = 86400
TOKEN, LOCK = 1, -2


class Host:
    def __init__(self, path):
        self.path, self.term, self.time = path, 1, Time("first", 500.0, 1e9)
        self.lessor, self.file = Lessor(lambda *_: None), None
        self.lessor.promote(0, 0)
        self.start()
        self.lessor.grant(TOKEN, DAY, 0)
        self.lessor.grant(LOCK, 60, 0)

    def start(self, store="store"):
        if self.file:
            self.file.flush()
        self.term += 1
        self.file = LeaseFile(self.path, self.lessor, store, self.term, lambda: self.time)
        left = self.file.read()
        self.file.follow(left)
        return left

    def wait(self, seconds, step=0):
        boot, uptime, wall, is_synced = self.time
        self.time = Time(boot, uptime + seconds, wall + seconds + step, is_synced)

    def sync(self, is_synced):
        self.time = self.time._replace(is_synced=is_synced)
        self.file.catch_up(0)
        self.file.check()

    def reboot(self, seconds, uptime=9e6, is_synced=None):
        self.time = Time(f"after {self.time.boot}", uptime, self.time.wall + seconds, is_synced)


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path / "leases")


@pytest.mark.parametrize("step", [0, DAY, -DAY])
def test_lease_time_adds_up_over_quick_restarts_whatever_the_wall_clock_says(host, step):
    host.wait(10)
    host.lessor.renew(LOCK, 10)
    host.file.stop()
    for _ in range(20):
        host.wait(0.25, step)
        left = host.start()
    assert left == {TOKEN: DAY - 15, LOCK: 55}


@pytest.mark.parametrize(("seconds", "counted"), [(100, 100), (-DAY, 0)])
def test_downtime_across_a_reboot_is_deducted_from_leases_by_the_wall_clock(host, seconds, counted):
    host.lessor.renew(LOCK, 0)
    host.wait(10, DAY)
    host.file.stop()
    host.reboot(seconds)
    assert host.start() == {TOKEN: DAY - 10 - counted, LOCK: 50 - counted}


@pytest.mark.parametrize(
    ("before", "after", "counted"),
    [(True, False, 7), (False, True, 7), (True, True, 900), (False, False, 900), (True, None, 900)],
)
def test_leases_lose_only_the_time_since_boot_if_clock_sync_status_changed_over_a_reboot(
    host, before, after, counted
):
    host.sync(before)
    host.reboot(900, 7, after)
    assert host.start()[TOKEN] == DAY - counted


def test_reboot_downtime_is_deducted_from_leases_once_the_clock_is_synchronized(host):
    host.sync(True)
    host.reboot(900 + DAY, 7, False)
    host.start()
    host.lessor.renew(LOCK, 0)
    host.wait(0, -DAY)
    host.sync(True)
    assert [host.lessor.remaining(each, 0) for each in (TOKEN, LOCK)] == [DAY - 900, 60]
    assert host.start() == {TOKEN: DAY - 900, LOCK: 60}


def test_a_clock_jump_before_a_power_cut_expires_no_lease_early(host):
    host.wait(10, DAY)
    host.file.check()
    host.reboot(5)
    assert host.start() == {TOKEN: DAY - 15, LOCK: 45}


@pytest.mark.parametrize("is_granted_again", [False, True])
def test_a_renewal_lost_in_a_power_cut_does_not_expire_the_lease_early(
    host, monkeypatch, is_granted_again
):
    monkeypatch.setattr(LeaseFile, "_append", lambda *_: True)
    for ttl in (2, 60):
        host.wait(50)
        if is_granted_again:
            host.lessor.revoke(LOCK)
            host.lessor.grant(LOCK, ttl, 0)
        else:
            host.lessor.renew(LOCK, 0)
    host.reboot(20)
    assert host.start() == {TOKEN: DAY - 120}


@pytest.mark.parametrize("case", ["served since", "restored", "damaged", "newer"])
def test_a_damaged_outdated_foreign_or_newer_format_lease_file_is_ignored(host, case):
    host.term += case == "served since"
    old, new = {"damaged": (b"{", b"\xff"), "newer": (b": 1,", b": 2,")}.get(case, (b"", b""))
    host.path.write_bytes(host.path.read_bytes().replace(old, new, 1))
    assert host.start("other" if case == "restored" else "store") == {}


def test_a_lease_expiry_file_that_cannot_be_updated_is_removed_and_rewritten_at_next_check(
    host, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr("pykvd.common.files.durable.part_for", lambda target: target / "impossible")
        host.wait(10)
        host.lessor.renew(LOCK, 10)
        host.file.flush()
    assert not host.path.exists()
    host.file.check()
    assert host.start() == {TOKEN: DAY - 10, LOCK: 60}


async def test_a_kill_during_a_disk_stall_does_not_shorten_an_acknowledged_renewal(
    host, monkeypatch
):
    host.lessor.renew(LOCK, 0)
    host.file.flush()
    thawed = threading.Event()
    monkeypatch.setattr(LeaseFile, "_append", lambda *_: thawed.wait(60))
    for seconds, is_answered in ((AHEAD_S, True), (1, False)):
        host.wait(seconds)
        host.lessor.renew(LOCK, 0)
        assert await host.file.covers(LOCK) == is_answered
    thawed.set()
    assert host.start() == {TOKEN: DAY - AHEAD_S - 1, LOCK: 59}


def test_the_lease_file_stays_small_over_many_grants_and_revokes(host, monkeypatch):
    monkeypatch.setattr(lease_file, "SPARE_RECORDS", 50)
    for number in range(10, 500):
        host.lessor.grant(number, 60, 0)
        host.lessor.revoke(number)
    assert host.path.stat().st_size < 2000


def test_a_deleted_lease_expiry_file_is_recreated_with_all_leases_at_the_next_check(host):
    host.path.unlink()
    host.lessor.grant(3, 30, 0)
    host.file.check()
    assert host.start() == {TOKEN: DAY, LOCK: 60, 3: 30}


def test_a_lease_granted_after_the_lease_expiry_file_was_rewritten_keeps_its_ttl_on_restart(host):
    host.wait(1, DAY)
    host.file.check()
    host.lessor.grant(3, 30, 0)
    assert host.start() == {TOKEN: DAY - 1, LOCK: 59, 3: 30}


def test_a_lease_granted_after_shutdown_is_recorded_without_leaving_the_lease_file_open(host):
    host.file.stop()
    host.lessor.grant(3, 30, 0)
    assert str(host.path) not in [each.path for each in psutil.Process().open_files()]
    assert host.start()[3] == 30
