"""Members that stop without a majority date their last objects by the last change.

Such a label may be earlier than that of the object before it, although all clocks are right.
`archives_0.11` is what 0.11.1 wrote in two such stops.
"""

import json
from pathlib import Path

import pytest

from pykvd.backup.restore_point import Moment, rebuild_moment
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name, ObjectKind, Timeline
from pykvd.store.archive.objects import Archive
from pykvd.store.archive.stores import DirectoryStore

SECOND = 10**9
FILES = Path(__file__).parents[3] / "data" / "archives_0.11"
TIMES = json.loads((FILES / "expected.json").read_text())
TIMELINE = Timeline(1, 10, 2, f"{10:032x}")


@pytest.mark.parametrize("stop", TIMES)
@pytest.mark.parametrize(("value", "revision"), [("good", 2), ("bad", 3)])
def test_times_just_before_shutdown_in_an_archive_of_0_11_are_restorable(
    stop, value, revision, tmp_path
):
    at = TIMES[stop][value]
    archive = Archive(DirectoryStore(FILES / stop), time_ns=lambda: at + 3600 * SECOND)
    catalog = archive.catalog()
    assert all(each.dated for each in catalog.stretches())
    restored = rebuild_moment(archive, catalog, Moment(at=at), tmp_path)
    assert (restored.revision, restored.warnings) == (revision, ())


def log(entries, seconds, revision=3):
    since, until = (each * SECOND for each in seconds)
    return Name(TIMELINE, ObjectKind.LOG, 1, revision, since, until, 0, 0, *entries)


def snapshot(entry, seconds, revision=3):
    return log((entry, entry), (100, seconds), revision)._replace(kind=ObjectKind.SNAPSHOT)


def is_dated(seconds, *last_objects):
    """Whether a time restores, if the objects follow a log that a majority has dated 200."""
    names = [snapshot(9, 100, revision=1), log((9, 11), (100, 200)), *last_objects]
    catalog = Catalog(((str(each), 1) for each in names), 1000 * SECOND)
    return any(each.dated and each.covers(seconds * SECOND) for each in catalog.stretches())


@pytest.mark.parametrize(
    "last_objects",
    [
        pytest.param([log((9, 12), (100, 110))], id="the same changes again"),
        pytest.param([log((11, 12), (110, 110))], id="a log without changes"),
        pytest.param([log((9, 12), (100, 110)), log((12, 13), (110, 110))], id="one after both"),
        pytest.param([snapshot(12, 195), log((11, 13), (200, 200))], id="a snapshot"),
    ],
)
def test_an_earlier_timestamp_from_a_member_stopping_without_quorum_keeps_times_restorable(
    last_objects,
):
    assert all(is_dated(seconds, *last_objects) for seconds in (100, 105, 150, 199, 200))
    assert not is_dated(201, *last_objects)


@pytest.mark.parametrize(
    "last_objects",
    [
        pytest.param([log((9, 12), (100, 110), revision=4)], id="a later revision"),
        pytest.param([log((9, 12), (0, 110))], id="a mark"),
        pytest.param([log((11, 12), (200, 195))], id="a log that ends before it begins"),
        pytest.param([log((11, 12), (105, 110))], id="a later change without keys"),
        pytest.param([snapshot(12, 110), log((11, 13), (200, 200))], id="a much older snapshot"),
    ],
)
def test_a_backward_timestamp_that_no_shutdown_explains_prevents_restoring_to_that_time(
    last_objects,
):
    assert not is_dated(199, *last_objects)
