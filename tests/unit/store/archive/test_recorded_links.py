"""The links and the mark that 0.10.0 wrote (`tests/data/archive_links_1`) are read whole."""

import json
from pathlib import Path

import pykvd.backup
from pykvd.cluster.archiver.archive_position import ArchivePosition
from pykvd.store.archive.links import Link
from pykvd.store.archive.objects import Archive

FILES = Path(__file__).parents[3] / "data" / "archive_links_1"
PLACE = FILES / "archive"
EXPECTED = json.loads((FILES / "expected.json").read_text())


def test_timeline_links_written_by_release_0_10_are_parsed_with_all_their_fields() -> None:
    paths = (str(each.relative_to(PLACE)) for each in PLACE.glob("*/link-*"))
    links = {each: Link.parse(each)._asdict() for each in paths}
    assert json.loads(json.dumps(links)) == EXPECTED["links"]


def test_an_archive_written_by_0_10_restores_its_current_timeline_not_the_retired_one() -> None:
    catalog = Archive.open(PLACE).catalog()
    succession = catalog.succession
    by_origin = {succession.origin(each): each for each in catalog.timelines}
    restored = by_origin["restored from a backup"]
    assert succession.current() == [restored]
    assert succession.lineage(restored) == [by_origin["started as a new store"], restored]
    assert by_origin["started empty"] in succession.prunable(restored)
    assert [each.key for each in pykvd.backup.read(str(PLACE))[1]] == [b"first", b"restored"]


def test_the_archive_position_file_of_release_0_10_is_parsed_and_matches_its_newest_object() -> (
    None
):
    mark = ArchivePosition.decode((FILES / "archive-mark").read_bytes())
    assert mark._asdict() == EXPECTED["mark"]
    (own,) = Archive.open(PLACE).catalog().succession.current()
    assert (mark.identity, mark.number) == (own.id.identity, own.id.number)
    assert mark.covers(own.newest)
    assert not mark.covers(own.newest._replace(end=mark.until + 1))
