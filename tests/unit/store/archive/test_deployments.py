"""A series of restores with --if-missing is read and pruned like one timeline."""

import pytest

from pykvd.config.backup import Keep
from pykvd.store.archive import ArchiveError, notices
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.names import Timeline
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.retention import to_remove_by_store
from pykvd.store.archive.spent_links import remove_spent_links
from tests.unit.store.archive.cluster import MemoryStore
from tests.unit.store.archive.listings import HOUR, S, snapshot

DEPLOYED = (LinkKind.RESTORED, LinkKind.SAME_SERVER)


class Series:
    """Each hour a store begins, archives a snapshot and stops; the hour is its number."""

    def __init__(self, count, kinds=DEPLOYED):
        self.store, self.names = MemoryStore(), {}
        self.archive = Archive(self.store)
        for _ in range(count):
            self.begin(kinds)

    def begin(self, kinds=DEPLOYED, after=None):
        hour = len(self.names) + 1
        own = Timeline(hour, hour, 2, f"{hour:032x}")
        self.names[hour] = snapshot(hour, hour * HOUR, timeline=own)
        self.store.write(str(self.names[hour]), [])
        for kind in kinds if hour > 1 else ():
            self.link(kind, after or hour - 1, hour)

    def link(self, kind, earlier, later):
        link = Link(kind, earlier, later, self.names[earlier].order, len(self.names) * HOUR * S)
        for each in earlier, later:
            self.archive.write_link(link, self.names[each].timeline)

    def prune(self, keep):
        """As the newest store does; returns the numbers that are left."""
        catalog = self.archive.catalog()
        own, times = catalog.timelines[-1], {"response_ns": S, "every_ns": HOUR * S, "waited_ns": 0}
        old = to_remove_by_store(
            catalog.succession, own, Keep.parse(keep), own.newest.until, **times
        )
        self.archive.remove(old)
        remove_spent_links(self.archive, catalog, own)
        return numbers(self.archive.catalog().timelines)


def numbers(timelines):
    return [each.id.number for each in timelines]


@pytest.mark.parametrize("kinds", [DEPLOYED, [LinkKind.RESTORED]], ids=["today", "0.10.0"])
def test_over_a_thousand_restores_are_listed_and_restored(kinds):
    catalog = Series(1100, kinds).archive.catalog()
    assert (catalog.plan().snapshot.last, len(catalog.stretches())) == (1100, 1100)
    with pytest.raises(ArchiveError, match="does not hold"):
        catalog.plan(5000)
    assert len(str(notices.of_kept(catalog, catalog.timelines[-1], "place"))) < 3000


def test_pruning_after_many_restores_keeps_daily_snapshots_and_the_unretired_timeline():
    series = Series(2, [LinkKind.RESTORED])
    for _ in range(80):
        series.begin()
        left = series.prune("2h,daily=3")
        assert numbers(series.archive.catalog().choose()) == left
        assert len(series.store.objects) <= 40
    assert left == [1, 47, 71, 80, 81, 82]


def test_interrupted_pruning_of_old_timelines_resumes_to_the_same_result():
    series = Series(2, [*DEPLOYED, LinkKind.LACKS_DATA])
    for _ in range(4):
        series.begin()
    assert series.prune("1h") == [1, 5, 6]
    before = dict(series.store.objects)
    deleted = []
    series.store.delete = deleted.extend
    series.prune("1h")
    written = [each for each in series.store.objects if each not in before]
    del series.store.delete
    ends = set()
    for count in range(len(written + deleted) + 1):
        paths = before.keys() ^ (written + deleted)[:count]
        series.store.objects = dict.fromkeys(paths, b"")
        catalog = series.archive.catalog()
        assert numbers(catalog.choose()) == series.prune("1h") == [1, 5, 6]
        assert numbers(catalog.succession.lost(catalog.timelines[-1])) == [1]
        ends.add(frozenset(series.store.objects))
    (end,) = ends
    assert {int(each.partition("/")[0][-8:], 16) for each in end} == {1, 5, 6}


def test_timelines_shared_by_two_forked_clusters_are_pruned_only_after_one_fork_is_retired():
    series = Series(4)
    series.begin(after=3)
    series.begin()
    assert series.prune("1h") == [1, 2, 3, 4, 5, 6]
    series.link(LinkKind.RETIRED, 4, 6)
    assert series.prune("1h") == [4, 5, 6]


def test_a_retired_timeline_stays_out_of_restores_after_its_successors_are_pruned():
    series = Series(3, [LinkKind.RETIRED])
    del series.store.objects[str(series.names[2])]
    for _ in range(5):
        series.begin()
        left = series.prune("1h")
    assert left == [1, 7, 8]
    assert numbers(series.archive.catalog().choose()) == [7, 8]


def test_pruning_deletes_the_retirement_records_of_timelines_that_are_gone():
    series = Series(4, [*DEPLOYED, LinkKind.RETIRED])
    for number in 1, 2, 3:
        del series.store.objects[str(series.names[number])]
    series.prune("1h")
    assert {each.earlier for each in series.archive.catalog().links} == {3}


def test_after_a_trial_restores_timeline_is_retired_restore_chooses_production():
    series = Series(2)
    series.link(LinkKind.RETIRED, 2, 1)
    assert numbers(series.archive.catalog().choose()) == [1]


def test_the_retired_timeline_of_a_trial_restore_stays_prunable_after_its_parent_is_pruned():
    series = Series(2, [LinkKind.RESTORED, LinkKind.RETIRED])
    series.names[1] = series.names[1]._replace(end=9)  # it went on, and that object is pruned
    series.begin(after=1)
    catalog = series.archive.catalog()
    assert [*map(numbers, catalog.lineages())] == [[2], [1, 3]]
    assert numbers(catalog.succession.prunable(catalog.timelines[1])) == [2]
