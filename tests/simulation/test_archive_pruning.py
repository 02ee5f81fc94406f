"""A leader prunes only what a checked snapshot makes needless; a healthy archive stays level."""

import errno
import gc
import os
from collections import Counter
from dataclasses import replace

import pytest

from pykvd import backup
from pykvd.cluster.archiver import archive_check
from pykvd.common.files import durable
from pykvd.store.archive import DeniedError, StoreError, container
from pykvd.store.archive.objects import Archive, Finding
from pykvd.store.archive.stores import DirectoryStore
from pykvd.store.archive.timeline import Archived
from tests.harness.spoiling import alter_snapshots, spoil_snapshots
from tests.simulation.simulator.archive_accidents import EVERY, site_of
from tests.simulation.simulator.archive_world import CALM, ArchiveWorld, archiving
from tests.simulation.simulator.run import SeedFailed, run_world

KEEP = 4 * EVERY
#: The snapshots of the window, the one before it, and one that waits for a new leader's pruning.
LEVEL = KEEP / EVERY + 2


@pytest.fixture(params=["directory", "bucket"])
def site(request, monkeypatch):
    """Production has filled its window. It reads the objects of a bucket only once."""
    monkeypatch.setattr(Archive, "is_remote", request.param == "bucket")
    with site_of(0) as site:
        site.production.stop()
        site.production.config = replace(site.production.config, backup_keep=f"{KEEP}s")
        site.production.start()
        site.wait(KEEP + EVERY)
        yield site


def snapshots(site):
    return sorted(site.place.glob("*/*-snapshot-*"), key=lambda each: each.name.split("-")[4])


def run(site, seconds, *, restarts=False):
    """Write for a while; the last value is `newest`."""
    end = site.scheduler.now + seconds
    while site.scheduler.now < end:
        site.production.put(b"newest")
        site.wait(EVERY / 2)
        if restarts:
            site.production.stop()
            site.production.start(0.0)


def fail(patch, owner, name, error):
    def failing(*_, **__):
        raise error.with_traceback(None)

    patch.setattr(owner, name, failing)


def newest_value(site):
    return backup.read(site.place)[1][0].value


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarting"])
def test_the_last_good_snapshot_stays_until_a_later_one_can_be_read(site, restarts):
    good = snapshots(site)[-1]
    with pytest.MonkeyPatch.context() as patch:
        spoil_snapshots(patch, lambda _: 0)
        run(site, 2 * KEEP, restarts=restarts)
        site.wait(EVERY)
        assert snapshots(site)[0] == good
        assert newest_value(site) == b"newest"
        assert "is damaged" in site.production.archiver.state.pruning_held.text
    run(site, KEEP + 2 * EVERY)
    assert not site.production.archiver.state.pruning_held
    assert len(snapshots(site)) <= LEVEL


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(archive_check, "BYTES_MAX", 1)
    monkeypatch.setattr(container, "BLOCK_BYTES", 4096)


@pytest.fixture
def large(small_limits, site):
    """Snapshots have several blocks, of which the periodic check reads only the first."""
    return site


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarting"])
@pytest.mark.parametrize("damage", ["cut", "altered"])
def test_a_large_snapshot_that_is_damaged_near_its_end_does_not_replace_a_good_one(
    large, monkeypatch, damage, restarts
):
    good = snapshots(large)[-1]
    if damage == "cut":
        spoil_snapshots(monkeypatch, lambda size: size - 1)
    else:
        alter_snapshots(monkeypatch)
    run(large, 2 * KEEP, restarts=restarts)
    assert snapshots(large)[0] == good
    assert newest_value(large) == b"newest"


def test_a_large_snapshot_of_an_unexpected_size_is_reported_by_the_next_check(large, monkeypatch):
    spoil_snapshots(monkeypatch, lambda size: size - 1)
    state = large.production.archiver.state
    run(large, 1.5 * EVERY)
    assert state.failures
    assert not state.pruning_held


@pytest.mark.parametrize("site", ["bucket"], indirect=True)
def test_damage_that_a_pruning_finds_in_the_newest_snapshot_is_reported_although_it_prunes(
    large, monkeypatch
):
    """A new leader prunes late, when its checks have already passed the first block."""
    alter_snapshots(monkeypatch)
    large.production.stop()
    large.production.config = replace(large.production.config, backup_every=4 * EVERY)
    oldest = snapshots(large)[0]
    large.wait(4 * EVERY)
    large.production.start()
    state = large.production.archiver.state
    assert not state.failures
    large.wait(EVERY)
    assert not oldest.exists()
    assert state.failures


def test_a_store_that_lists_other_sizes_than_it_was_sent_raises_no_alarm(large, monkeypatch):
    write = DirectoryStore.write
    monkeypatch.setattr(DirectoryStore, "write", lambda *arguments: write(*arguments) + 1)
    run(large, 2 * KEEP)
    assert not large.production.archiver.state.failures
    assert len(snapshots(large)) <= LEVEL


def test_large_snapshots_are_read_whole_once_a_window_in_a_bucket(large, monkeypatch):
    def read(store, path):
        yield from download(store, path)
        if "-snapshot-" in path:
            whole.append(path)

    whole, download = [], DirectoryStore.read
    run(large, EVERY)
    monkeypatch.setattr(DirectoryStore, "read", read)
    run(large, 3 * (KEEP + EVERY))
    assert len(snapshots(large)) <= LEVEL
    assert len(whole) == len({*whole})
    assert len(whole) == (3 if Archive.is_remote else 3 * (KEEP / EVERY + 1))


def test_the_verdicts_on_snapshots_are_freed_once_the_snapshots_are_pruned(site):
    def remembered():
        gc.collect()
        return Counter(type(e) for e in gc.get_objects() if type(e) in (Finding, Archived))

    run(site, KEEP)
    before = remembered()
    with pytest.MonkeyPatch.context() as patch:
        spoil_snapshots(patch, lambda _: 0)
        run(site, KEEP)
    assert remembered()[Finding] > before[Finding]
    run(site, 3 * KEEP)
    after = remembered()
    assert after[Finding] == before[Finding]
    assert after[Archived] < before[Archived] + 2 * LEVEL


def test_the_window_keeps_its_start_if_the_snapshots_there_are_empty(site):
    good, *empty, _ = snapshots(site)
    site.production.stop()
    for each in empty:
        os.truncate(each, 0)
    site.production.start()
    run(site, 2 * EVERY)
    assert snapshots(site)[0] == good


def test_a_server_that_may_not_read_its_archive_still_prunes_it(site, monkeypatch):
    fail(monkeypatch, DirectoryStore, "read", DeniedError("permission denied"))
    old = set(snapshots(site))
    run(site, KEEP + 2 * EVERY)
    assert not old & set(snapshots(site))
    assert not site.production.archiver.state.pruning_held


def test_pruning_is_held_back_while_downloads_fail_for_another_reason(site, monkeypatch):
    good = snapshots(site)[-1]
    fail(monkeypatch, DirectoryStore, "read", StoreError("input/output error"))
    run(site, KEEP + 2 * EVERY)
    assert good.exists()
    assert "input/output error" in site.production.archiver.state.pruning_held.text


def test_a_retired_timeline_keeps_its_last_readable_state(site):
    site.production.stop()
    *_, good, last = snapshots(site)
    old = site.production.timeline
    site.replacement()
    os.truncate(last, 0)
    site.wait(2 * KEEP + 2 * EVERY)
    assert [each for each in snapshots(site) if each.parent == good.parent] == [good, last]
    assert backup.read(site.place, timeline=old)[1]


def test_a_retired_timeline_whose_downloads_fail_does_not_stop_the_pruning_of_its_successor(
    site, monkeypatch
):
    def read(store, path):
        if path.startswith(retired.name):
            raise StoreError("input/output error")
        return download(store, path)

    site.production.stop()
    retired, download = snapshots(site)[-1].parent, DirectoryStore.read
    site.replacement()
    old = set(retired.glob("*-snapshot-*"))
    monkeypatch.setattr(DirectoryStore, "read", read)
    site.wait(4 * KEEP)
    assert old <= set(snapshots(site))
    assert len(set(snapshots(site)) - old) <= LEVEL


def test_a_retired_timeline_whose_last_snapshot_is_altered_is_not_taken_for_one_of_another_key(
    site, monkeypatch
):
    def with_key(archive, store, _keys=()):
        opened(archive, store, [b"k" * 32])

    opened = Archive.__init__
    monkeypatch.setattr(Archive, "__init__", with_key)
    site.production.stop()
    site.production.start()
    run(site, KEEP + 2 * EVERY)
    site.production.stop()
    *_, good, last = snapshots(site)
    site.replacement()
    data = bytearray(last.read_bytes())
    data[400] ^= 1
    last.write_bytes(data)
    site.wait(2 * KEEP + 2 * EVERY)
    assert [each for each in snapshots(site) if each.parent == good.parent] == [good, last]


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarting"])
def test_refused_uploads_cost_at_most_two_snapshots(site, monkeypatch, restarts):
    before = len(snapshots(site))
    fail(monkeypatch, durable, "atomic_write", OSError(errno.EACCES, "denied"))
    for _ in range(2):
        run(site, 2 * KEEP)
        if restarts:
            site.production.stop()
            site.production.start()
    assert before - 2 <= len(snapshots(site)) < before


@pytest.mark.parametrize("is_last_good", [True, False])
def test_a_full_directory_is_pruned_down_to_the_newest_good_snapshot(
    site, monkeypatch, is_last_good
):
    left = snapshots(site)[-1 if is_last_good else -2 :]
    if not is_last_good:
        os.truncate(left[-1], 0)
    fail(monkeypatch, durable, "atomic_write", OSError(errno.ENOSPC, "full"))
    run(site, 4 * KEEP)
    assert snapshots(site) == left


@pytest.mark.parametrize("is_replaced", [False, True], ids=["same store", "restored store"])
def test_backups_with_a_lost_key_are_still_pruned(site, is_replaced):
    site.production.stop()
    *old, _ = snapshots(site)
    if is_replaced:
        site.restore(site.production, replaces=True)
    with pytest.MonkeyPatch.context() as patch:
        opened = Archive.__init__
        patch.setattr(Archive, "__init__", lambda self, store: opened(self, store, [b"k" * 32]))
        site.production.start()
    for _ in range(10):
        run(site, EVERY)
        assert not site.production.archiver.state.pruning_held
    assert not any(each.exists() for each in old)


def test_the_archive_of_a_server_that_restarts_often_stays_level(site):
    """A start may put its pruning off until a later one."""
    for _ in range(2 * int(LEVEL)):
        run(site, EVERY, restarts=True)
        assert len(snapshots(site)) <= LEVEL + 2
        assert not site.production.archiver.state.pruning_held


def short_window(**plan):
    """A world that keeps three intervals."""
    world = ArchiveWorld(0, calm=replace(CALM, think_seconds=1.0, **plan))
    world.keep_seconds = 6
    world.config = replace(world.config, backup_keep="6s")
    return world


def test_a_bucket_stays_level_through_leader_changes_and_no_snapshot_is_read_twice():
    def read(path):
        if "-snapshot-" in path:
            downloads[path, world.leader()] += 1
        return download(path)

    def hand_over():
        sizes.append(len(world.store.paths("snapshot")))
        world.faults.transfer(world.leader().id % 3 + 1)

    downloads, sizes = Counter(), []
    with archiving(), pytest.MonkeyPatch.context() as patch:
        # These downloads test the key, and have a budget of their own.
        patch.setattr(Archive, "lacks_key", lambda *_: False)
        world = short_window(seconds=60.0)
        world.is_remote = True
        download, world.store.read = world.store.read, read
        for second in range(12, 61, 12):
            world.scheduler.at(second, hand_over)
        world.scheduler.at(60.0, lambda: setattr(world.store, "read", download))
        run_world(world)
    assert max(sizes) <= sizes[0] + 1
    assert {*downloads.values()} == {1}


@pytest.mark.parametrize("is_checked", [True, False], ids=["as it is", "planted"])
def test_the_simulation_detects_pruning_that_relies_on_a_first_block(is_checked, monkeypatch):
    def first_block(archive, name, **_):
        return check(archive, name, whole=False)

    check = Archive.check
    with archiving():
        world = short_window(size=1, seconds=20.0)
        world.is_remote = world.is_large = True
        world.scheduler.at(4.0, lambda: world.spoil("altered", until=20.0))
        world.scheduler.at(10.0, lambda: world.restart_leader(is_graceful=True))
        if is_checked:
            run_world(world)
            assert world.counts["leader restarted"]
            return
        monkeypatch.setattr(Archive, "check", first_block)
        with pytest.raises(SeedFailed, match="took the newest restorable moment"):
            run_world(world)


@pytest.mark.parametrize("is_checked", [True, False], ids=["as it is", "planted"])
def test_the_simulation_detects_pruning_that_relies_on_an_unreadable_snapshot(
    is_checked, monkeypatch
):
    with archiving():
        world = short_window(size=1, seconds=16.0)
        world.scheduler.at(4.0, lambda: world.spoil("cut", until=16.0))
        if is_checked:
            run_world(world)
            return
        monkeypatch.setattr(Archive, "check", lambda *_, **__: Finding())
        with pytest.raises(SeedFailed, match="took the newest restorable moment"):
            run_world(world)
