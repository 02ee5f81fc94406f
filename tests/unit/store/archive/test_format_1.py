"""Archives of format 1 restore rightly, or are refused, after each accident that was recorded.

`tests/data/archives_0.14/make.py` has the accidents, and says what happened in each.
"""

import base64
import json
import lzma
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import pytest

from pykvd.backup.restore_point import Moment, rebuild_moment
from pykvd.backup.verifying import survey
from pykvd.pb.auth_pb2 import Role
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend.environment import Environment
from tests.unit.store.archive.cluster import MemoryStore
from tests.unit.store.archive.timed import restore

FILE = Path(__file__).parents[3] / "data" / "archives_0.14" / "archives.json.xz"


@cache
def _accidents():
    return json.loads(lzma.decompress(FILE.read_bytes()))


def recorded(name):
    """The `archive` of an accident, its `store`, and the facts that the accident returned."""
    accident = _accidents()[name]
    store = MemoryStore()
    store.objects = {path: base64.b64decode(data) for path, data in accident["objects"].items()}
    assert any(data.startswith(b"pykvd archive 1\n") for data in store.objects.values())
    archive = Archive(store, time_ns=lambda: accident["now"])
    return SimpleNamespace(archive=archive, store=store, **accident["facts"])


def roles(archive, directory, moment, *, whole=True):
    directory.mkdir()
    rebuild_moment(archive, archive.catalog(), moment, directory, whole=whole)
    environment = Environment(directory, readonly=True)
    found = [Role.FromString(value).name for _, value in environment.table("role")]
    environment.close()
    return found


def test_restoring_to_a_time_before_a_leader_change_keeps_the_roles(tmp_path):
    old = recorded("leader_change")
    assert roles(old.archive, tmp_path / "a", Moment(at=old.between)) == [b"kept"]


def test_a_full_restore_is_refused_where_the_roles_at_that_revision_are_unknown(tmp_path):
    old = recorded("role_added_between_leaders")
    assert roles(old.archive, tmp_path / "a", Moment(old.inside - 1)) == []
    with pytest.raises(ArchiveError, match="not the users, roles and leases of that moment"):
        roles(old.archive, tmp_path / "b", Moment(old.inside))
    assert roles(old.archive, tmp_path / "c", Moment(old.inside), whole=False) == [b"later"]
    assert roles(old.archive, tmp_path / "d", Moment(old.inside + 1)) == [b"later"]


def test_restoring_to_a_time_just_before_a_role_change_is_refused(tmp_path):
    old = recorded("role_added")
    assert roles(old.archive, tmp_path / "a", Moment(at=old.early)) == []
    with pytest.raises(ArchiveError, match="not the users, roles and leases"):
        roles(old.archive, tmp_path / "b", Moment(at=old.just_before))


@pytest.mark.parametrize("accident", ["frozen_leader", "full_copy_of_tables"])
def test_a_deleted_role_stays_deleted(tmp_path, accident):
    assert roles(recorded(accident).archive, tmp_path / "a", Moment()) == []


@pytest.mark.parametrize("clock", ["ahead", "behind", "far ahead"])
def test_one_write_under_a_wrong_clock_makes_only_its_own_time_unrestorable(tmp_path, clock):
    old = recorded(f"one_misdated_write {clock}")
    assert restore(old.archive, Moment(at=old.before), tmp_path).revision == 2
    assert restore(old.archive, Moment(at=old.after), tmp_path).revision == 7
    with pytest.raises(ArchiveError, match=r"clock was wrong.*labels: revision [34] .*--revision"):
        restore(old.archive, Moment(at=old.during), tmp_path)


def test_restoring_by_time_is_refused_after_a_write_stamped_by_a_fast_clock(tmp_path):
    old = recorded("fast_clock_before_an_outage")
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        restore(old.archive, Moment(at=old.during), tmp_path)


def test_restoring_to_the_time_of_a_first_snapshot_under_a_slow_clock_is_refused(tmp_path):
    old = recorded("misdated_first_snapshot")
    with pytest.raises(ArchiveError, match="a clock was wrong"):
        restore(old.archive, Moment(at=old.early), tmp_path)
    assert restore(old.archive, Moment(at=old.late), tmp_path) == (3, [1])


@pytest.mark.parametrize("clock", ["ahead", "behind"])
def test_lease_changes_are_restored_in_order_despite_a_clock_jump(tmp_path, clock):
    old = recorded(f"misdated_leases {clock}")
    assert restore(old.archive, Moment(2), tmp_path) == (2, [3])
    old.store.delete([old.last_log])
    assert restore(old.archive, Moment(), tmp_path) == (2, [3])


@pytest.mark.parametrize("fault", ["lost", "damaged"])
def test_the_newest_state_is_restored_despite_a_lost_log_of_lease_changes(tmp_path, fault):
    old = recorded("log_of_a_lease")
    old.store.damage(old.log) if fault == "damaged" else old.store.delete([old.log])
    assert restore(old.archive, Moment(), tmp_path) == (3, [1])
    with pytest.raises(ArchiveError, match=r"not the users, roles and leases .* --revision 2"):
        restore(old.archive, Moment(at=old.granted), tmp_path)


@pytest.mark.parametrize(
    ("accident", "moment", "state"),
    [
        ("deposed_leader_with_a_fast_clock", Moment(), (2, [])),
        ("deposed_log_behind_a_snapshot", Moment(2), (2, [2])),
        ("rewritten_log 1", Moment(), (3, [])),
        ("rewritten_log 1", Moment(3), (3, [])),
        ("rewritten_log 2", Moment(), (3, [2])),
        ("rewritten_log 2", Moment(3), (3, [2])),
    ],
)
def test_a_revoked_lease_stays_revoked_after_a_change_of_leader(tmp_path, accident, moment, state):
    assert restore(recorded(accident).archive, moment, tmp_path) == state


def test_restoring_to_a_time_is_refused_if_the_next_leaders_slow_clock_makes_it_ambiguous(tmp_path):
    old = recorded("next_leader_with_a_slow_clock")
    with pytest.raises(ArchiveError, match="the nearest that can be restored is --revision"):
        restore(old.archive, Moment(at=old.ambiguous), tmp_path)


def test_a_time_logged_after_a_damaged_snapshot_is_restored_from_the_next_snapshot(tmp_path):
    old = recorded("log_just_after_a_snapshot")
    old.store.damage(old.store.paths("snapshot")[0])
    surveyed, _ = survey(old.archive, old.archive.catalog())
    assert not any(each.dated and each.covers(old.second_snapshot) for each in surveyed.stretches())
    assert restore(old.archive, Moment(at=old.second_snapshot), tmp_path) == (3, [1])
    with pytest.raises(ArchiveError, match=r"is damaged.* not the users.* --revision 3, "):
        restore(old.archive, Moment(at=old.early), tmp_path)


@pytest.mark.parametrize("clock", ["ahead", "behind"])
def test_an_upgrade_to_format_2_during_a_clock_jump_restores_as_one_cluster(tmp_path, clock):
    archive = recorded(f"upgrade {clock}").archive
    (lineage,) = archive.catalog().lineages()
    assert [each.id.format for each in lineage] == [1, 2]
    assert restore(archive, Moment(), tmp_path).revision == 3


@pytest.mark.parametrize("clock", ["right", "ahead", "behind"])
def test_timelines_around_an_upgrade_with_a_gap_restore_as_one_only_with_right_clocks(
    tmp_path, clock
):
    archive = recorded(f"upgrade_with_a_gap {clock}").archive
    old, new = sorted(archive.catalog().timelines, key=lambda each: each.id.format)
    assert (old.id.format, new.id.format, new.parent) == (1, 2, 0)
    if clock == "right":
        assert restore(archive, Moment(), tmp_path).revision == 5
    else:
        with pytest.raises(ArchiveError, match="several clusters: choose with --timeline") as error:
            restore(archive, Moment(), tmp_path)
        assert all(each.id.short in str(error.value) for each in (old, new))
    assert restore(archive, Moment(timeline=old.id.short), tmp_path).revision == 2
    assert restore(archive, Moment(timeline=new.id.short), tmp_path).revision == 5
