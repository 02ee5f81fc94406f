"""Links decide which timeline follows which, and what a store may prune."""

import pytest

from pykvd.config.backup import Keep
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.retention import to_remove_by_store
from tests.unit.store.archive.listings import DAY, HOUR, NOW, A, B, S, hourly, log, snapshot

OLD, NEW = hourly(3, A), [each._replace(parent=A.number) for each in hourly(4, B, first=3)]


def catalog(names, *kinds):
    links = (Link(each, A.number, B.number, OLD[-1].order, 3 * HOUR * S) for each in kinds)
    paths = [*map(str, names), *(each.path_in(B) for each in links)]
    return Catalog(((each, 1) for each in paths), NOW)


def link_path(kind, earlier, later, end, time_ns=3 * HOUR * S):
    return Link(kind, earlier.number, later.number, end.order, time_ns).path_in(later)


def pruned(found, by=B, answer_s=60):
    times = {"response_ns": answer_s * S, "every_ns": HOUR * S, "waited_ns": 0}
    old = to_remove_by_store(
        found.succession, found.timeline(by), Keep(HOUR), 6 * HOUR * S, **times
    )
    return [each.name for each in old if each.name.timeline == A]


def test_the_path_format_of_a_timeline_link_is_stable():
    path = f"{A}/link-1-retired-0000000a-0000000b-7-8-9-00000000000000ff"
    link = Link(LinkKind.RETIRED, 10, 11, (7, 8), 9, 255)
    assert (Link.parse(path), link.path_in(A)) == (link, path)
    assert Link.parse(path.replace("link-1", "link-2")) is None


@pytest.mark.parametrize("error", [-2 * HOUR, 50 * DAY])
def test_a_restore_follows_a_timeline_link_whatever_the_clocks(error):
    child = snapshot(99, 3 * HOUR + error, timeline=B)
    assert catalog([*OLD, child], LinkKind.RESTORED).plan().snapshot == child


def test_another_timeline_is_pruned_only_once_retired_and_after_a_grace_period():
    for unretired in (catalog(OLD + NEW), catalog(OLD + NEW, LinkKind.RESTORED)):
        assert pruned(unretired) == []
        assert unretired.succession.kept(unretired.timeline(B)) == [unretired.timeline(A)]
    retired = catalog(OLD + NEW, LinkKind.RESTORED, LinkKind.RETIRED)
    assert (pruned(retired), pruned(retired, answer_s=DAY)) == (OLD[:-1], [])


@pytest.mark.parametrize(
    ("objects", "links"),
    [
        ([log(3, 4, 1, 2, A)], []),
        ([snapshot(3, 4 * HOUR, timeline=A)], []),
        ([], [LinkKind.CONTINUED]),
    ],
    ids=["a write by a wrong clock", "an idle snapshot", "an answer"],
)
def test_a_timeline_that_is_still_written_after_its_retirement_is_not_pruned(objects, links):
    found = catalog(OLD + NEW + objects, LinkKind.RESTORED, LinkKind.RETIRED, *links)
    assert pruned(found) == []
    with pytest.raises(ArchiveError, match="several clusters"):
        found.plan()


def test_pruning_keeps_snapshots_from_before_a_clone_forked_off_the_timeline():
    names = hourly(7, A) + NEW
    assert pruned(catalog(names), by=A) == names[:5]
    assert pruned(catalog(names, LinkKind.SPLIT), by=A) == names[3:5]


def test_with_two_clones_pruning_keeps_snapshots_up_to_the_later_fork():
    names, second = hourly(7, A), B._replace(number=B.number + 1)
    split = link_path(LinkKind.SPLIT, A, second, names[3], NOW)
    assert pruned(catalog([*names, *NEW, split], LinkKind.SPLIT), by=A) == names[4:5]


SPLIT = link_path(LinkKind.SPLIT, A, B, OLD[-1])
#: What the archive has beside `OLD`, and whether a copy that may still run shares that.
SHARED = {
    "a copy": ([*NEW, SPLIT], True),
    "a restore": ([*NEW, link_path(LinkKind.RESTORED, A, B, OLD[-1])], False),
    "the copy is retired": ([*NEW, SPLIT, link_path(LinkKind.RETIRED, B, A, NEW[-1])], False),
    "the original is retired": ([*NEW, SPLIT, link_path(LinkKind.RETIRED, A, B, OLD[-1])], False),
    "the copy has never uploaded": ([SPLIT], False),
    "it is the copy itself": ([*NEW, link_path(LinkKind.SPLIT, B, A, NEW[-1])], False),
}


@pytest.mark.parametrize(("paths", "is_shared"), SHARED.values(), ids=SHARED)
def test_backups_shared_with_a_clone_are_kept_from_pruning_only_while_both_may_still_run(
    paths, is_shared
):
    found = catalog([*OLD, *paths])
    assert bool(found.succession.shared_until(found.timeline(A))) is is_shared


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [
        ([LinkKind.RESTORED, LinkKind.SAME_SERVER], True),
        ([LinkKind.SAME_SERVER], False),
        ([], False),
    ],
)
def test_an_unretired_old_timeline_is_pruned_only_if_its_own_server_was_restored_from_it(
    kinds, expected
):
    found = catalog(OLD + NEW, *kinds)
    assert found.succession.is_deployment(found.timeline(B)) is bool(pruned(found)) is expected


def test_a_data_loss_report_about_a_timeline_clears_once_that_timeline_is_continued():
    for answers, count in ([], 1), ([LinkKind.CONTINUED], 0):
        found = catalog(OLD + NEW, LinkKind.LACKS_DATA, *answers)
        assert len(found.succession.lost(found.timeline(B))) == count


def test_restore_asks_to_choose_between_two_timelines_that_retired_each_other():
    found = catalog([*OLD, *NEW, link_path(LinkKind.RETIRED, B, A, NEW[-1])], LinkKind.RETIRED)
    with pytest.raises(ArchiveError, match="several clusters"):
        found.plan()


FUTURE = NOW // S + DAY
#: A store's objects; the writer and the labels of the store that 0.9 has restored from them.
UNLINKED = {
    "the writer of a log proves it": (
        [snapshot(3, 100, timeline=A)._replace(parent=1), log(3, 4, 300, 300, A, 7)],
        7,
        [200],
    ),
    "so does that of a first store's snapshot": ([snapshot(3, 300, timeline=A)], 3, [200]),
    "its only label is in the future": ([snapshot(3, FUTURE, timeline=A)], 0, [200]),
    "its last label is": (
        [snapshot(2, 100, timeline=A), snapshot(3, FUTURE, timeline=A)],
        0,
        [200],
    ),
    "the later labels contradict each other": ([snapshot(3, 300, timeline=A)], 0, [200, 100]),
}


@pytest.mark.parametrize(("earlier", "writer", "labels"), UNLINKED.values(), ids=UNLINKED)
def test_restore_chooses_the_child_timeline_by_its_parent_id_despite_a_wrong_clock(
    earlier, writer, labels
):
    later = [
        snapshot(last, at, timeline=B)._replace(parent=A.number, writer=writer)
        for last, at in enumerate(labels, 99)
    ]
    assert catalog(earlier + later).plan().snapshot == later[-1]


def test_restore_uses_a_retired_timeline_if_it_is_the_parent_of_the_current_timeline():
    child = snapshot(99, 3 * HOUR, timeline=B)._replace(parent=A.number)
    assert [each.id for each in catalog([*OLD, child], LinkKind.RETIRED).choose()] == [A, B]


def test_restore_asks_which_cluster_if_the_original_wrote_again_after_a_trial_restore():
    """Up to 0.9, all snapshots of a restored store had the same writer."""
    before, after = (snapshot(3, at, timeline=A)._replace(parent=1) for at in (100, 300))
    rehearsal = snapshot(99, 200, timeline=B)._replace(parent=A.number, writer=before.writer)
    assert catalog([before, rehearsal]).plan().snapshot == rehearsal
    with pytest.raises(ArchiveError, match="several clusters"):
        catalog([before, rehearsal, after]).plan()


def test_a_restore_error_describes_other_timelines_that_have_the_requested_revision():
    found = catalog(OLD + NEW, LinkKind.LACKS_DATA)
    for chosen in (found, found.only(A.short)):
        with pytest.raises(ArchiveError) as error:
            chosen.plan(5)
        assert str(error.value).endswith(
            "--timeline 0000000b (cluster 1, revision 7 at 1970-01-01T06:00:00Z) "
            "[since 1970-01-01T03:00:00Z, started empty]"
        )
