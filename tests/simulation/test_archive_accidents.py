"""An archive survives copies, rehearsals and empty starts."""

import asyncio
import time
from dataclasses import replace

import pytest

from pykvd import backup
from pykvd.cluster.archiver.sole_writer import SoleWriter
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.models import new_seeds, seeds
from tests.simulation.simulator.archive_accidents import (
    ACCIDENTS,
    EVERY,
    KEEP,
    run_accidents,
    site_of,
)


@pytest.mark.parametrize("accident", ACCIDENTS)
def test_backups_stay_restorable_after_each_kind_of_clone_rollback_or_redeployment(accident):
    assert run_accidents(0, ["replacement", accident])[accident]


def test_reading_a_backup_at_a_time_only_in_a_retired_timeline_fails_and_names_that_timeline():
    with site_of(0) as site:
        old, new = site.production, site.staging
        site.copy(new.directory)
        old.put(b"lost")
        site.wait(2.0)
        at = time.time_ns()
        site.wait(EVERY)
        old.stop()
        new.config = old.config
        new.start()
        backup.retire(site.place, old.timeline, successor=new.timeline)
        with pytest.raises(backup.ArchiveError, match=f"have that moment.* {old.timeline}"):
            backup.read(site.place, at=at)
        assert backup.read(site.place, at=at, timeline=old.timeline)[1][0].value == b"lost"


@pytest.mark.quick
def test_a_cloned_server_stopped_mid_backup_removes_its_snapshot_from_the_originals_timeline(
    monkeypatch,
):
    """Its last log meets the original's, while its snapshot is written and not yet confirmed."""

    def intruders():
        own = (name for name, by in site.writers.items() if by is clone)
        return [name.kind for name in own if name.timeline.short == shared]

    async def confirm_late(writer, listed, confirm=SoleWriter.confirm):
        if "log" not in intruders():
            await asyncio.sleep(3.0)
        return await confirm(writer, listed)

    with site_of(0) as site:
        clone, shared = site.staging, site.production.timeline
        clone.config = replace(clone.config, backup_lag=20, backup_every=2 * EVERY)
        site.copy(clone.directory)
        clone.start(1.0)
        site.production.put(b"original")
        site.production.stop()
        monkeypatch.setattr(SoleWriter, "confirm", confirm_late)
        while not intruders():
            assert site.scheduler.now < KEEP
            site.wait(0.1)
        clone.put(b"clone")
        assert intruders() == ["snapshot"]
        clone.stop()
        assert intruders() == []
        assert backup.read(site.place, timeline=clone.timeline)[1][0].value == b"clone"


@pytest.mark.quick
def test_backup_reports_data_loss_when_a_server_starts_from_a_disk_copy_missing_auth_enable():
    with site_of(0) as site:
        server, no_password = site.production, {"no_password": True}
        server.add_role("root")
        server.apply(rpc.AuthUserAddRequest(name="root", options=no_password))
        server.apply(rpc.AuthUserGrantRoleRequest(user="root", role="root"))
        site.copy(site.staging.directory)
        server.apply(rpc.AuthEnableRequest())
        server.stop()
        site.staging.start()
        assert f"--timeline {server.timeline}" in site.staging.archiver.state.behind.advice


@pytest.mark.parametrize(("was_larger", "meetings"), [(False, 1), (True, 1), (False, 2)])
def test_a_cloned_server_with_a_new_identity_forks_and_keeps_the_originals_backups(
    was_larger, meetings
):
    with site_of(0) as site:
        if was_larger:
            site.production.shrink()
        site.copy(site.staging.directory)
        site.production.stop()  # so it answers no link
        written, site.is_out = set(site.writers), True
        site.staging.start()
        for _ in range(meetings):
            site.staging.meet_original()
        site.wait(1.0)
        site.is_out = False
        site.wait(4 * EVERY)
        with pytest.raises(backup.ArchiveError, match=f"forked from {site.production.timeline}"):
            backup.read(site.place)
        assert written <= site.writers.keys()
        assert not backup.verify(site.place).problems


@pytest.mark.parametrize("pause", [0.5, 2 * EVERY])
def test_a_server_that_only_ever_runs_briefly_still_prunes_its_archive(pause):
    with site_of(0) as site:
        first = next(iter(site.writers))
        while first in site.writers:
            assert site.scheduler.now < 5 * KEEP
            site.production.stop()
            site.wait(pause)
            site.production.start(1.0)
        assert len([*site.place.glob("*/link-*")]) <= 1


@pytest.mark.parametrize("seconds", [0.0, EVERY], ids=["jobs", "servers"])
def test_many_redeployments_neither_grow_the_backup_archive_nor_clear_a_data_loss_report(seconds):
    with site_of(0) as site:
        site.production.config = replace(site.production.config, backup_keep="10s")
        new, lost = site.next_container(), site.production.timeline
        site.production.put(b"late")
        site.production.stop()
        site.production = new
        new.start()
        files = []
        for _ in range(20):
            site.deploy(seconds, pause=EVERY - seconds)
            files.append(len([*site.place.rglob("*")]))
        assert max(files[14:]) <= max(files[:14]) + 4
        site.production.stop()
        (problem,) = backup.verify(site.place).problems
        assert f"lacks the data of timeline {lost}" in problem
        assert [each.value for each in backup.read(site.place, timeline=lost)[1]] == [b"late"]


def test_a_server_restored_from_the_archive_prunes_old_backups_only_after_a_grace_period():
    with site_of(0) as site:
        site.deploy(2 * EVERY + 2.0)
        site.production.stop()
        written = set(site.writers)
        site.restore(site.staging, replaces=False, if_missing=True)
        site.staging.start(2.0)
        assert written < site.writers.keys()
        site.wait(2 * EVERY)
        assert written - site.writers.keys()


def test_a_restored_server_keeps_old_backups_if_its_predecessor_wrote_after_the_restore():
    with site_of(0) as site:
        site.production.config = replace(site.production.config, backup_lag=20, backup_every=3600)
        site.deploy()
        site.restore(site.staging, replaces=False, if_missing=True)
        site.staging.start(10.0)
        site.production.put(b"late")
        site.production.stop()  # before its check could answer the link
        site.wait(10.0)
        assert site.staging.archiver.state.kept.blocks_start


def test_a_trial_restore_does_not_prune_the_backups_of_an_idle_production_server():
    with site_of(0) as site:
        site.production.config = replace(site.production.config, backup_lag=20, backup_every=3600)
        site.deploy()
        written = set(site.writers)
        site.restore(site.staging, replaces=False, if_missing=True)
        site.staging.start(55.0)
        assert written <= site.writers.keys()


@pytest.mark.parametrize("late", ["nothing", "a restart", "a role", "an earlier moment"])
def test_a_restored_server_reports_data_loss_only_if_the_old_server_changed_data_afterwards(late):
    with site_of(0) as site:
        old = site.production
        site.staging = site.next_container(revision=2 if late == "an earlier moment" else None)
        if late == "a restart":
            old.stop()
            old.start(EVERY)
            old.compact()
        elif late != "nothing":
            old.add_role("late")
        old.stop()
        site.staging.start(EVERY)
        state = site.staging.archiver.state
        assert bool(state.behind) == (late == "a role")
        assert bool(state.kept) == (late == "an earlier moment")


@pytest.mark.in_ci
@pytest.mark.parametrize("seed", seeds(40, short=1))
def test_the_archive_survives_random_operator_accidents_for_fixed_seeds(seed):
    assert run_accidents(seed)


@pytest.mark.long
def test_the_archive_survives_random_operator_accidents_for_fresh_seeds():
    """A failure names its seed."""
    assert all(map(run_accidents, new_seeds(0, 50)))
