"""Names say what objects hold, and are read back as they were written."""

import pytest

from pykvd.store.archive.names import Name, ObjectKind, Timeline

TIMELINE = Timeline(0xCDF818194E3A8C32, 0x5F3A9C1E, 1)
NAME = Name(
    TIMELINE, ObjectKind.LOG, 12, 345, 1_700_000_000_001_000_000, 1_700_000_010_999_000_000, 7, 9
)
TEXT = (
    "1-cdf818194e3a8c32-5f3a9c1e/"
    "00000000000000000345-log-12-20231114T221320001Z-20231114T221330999Z-00000007-00000009"
)


def test_an_object_name_survives_formatting_and_parsing() -> None:
    assert str(NAME) == TEXT
    assert Name.parse(TEXT) == NAME


def test_a_format_2_object_name_includes_its_raft_log_position() -> None:
    timeline = TIMELINE._replace(format=2, identity="5f3a9c1e" + "ab" * 12)
    name = NAME._replace(
        timeline=timeline, until=NAME.until + 5, start=30, end=41, term=3, parent=10
    )
    text = (
        "2-cdf818194e3a8c32-5f3a9c1e/00000000000000000345-log-12-20231114T221320001000000Z-"
        f"20231114T221330999000005Z-00000007-00000009-30-3.41-0000000a-{timeline.identity}"
    )
    assert (str(name), Name.parse(text), name.span) == (text, name, (30, 41))


@pytest.mark.parametrize(
    "text",
    [
        "",
        "notes.txt",
        TEXT.replace("1-c", "2-c"),
        TEXT.replace("1-c", "3-c"),  # a later format
        TEXT.replace("-log-", "-lag-"),
        TEXT.replace("20231114", "20231399"),
        TEXT.partition("/")[2],
        TEXT + ".part",
        TEXT.replace("-log-12-", "-log-012-"),
        "0" + TEXT,
    ],
)
def test_foreign_file_names_are_not_parsed_as_archive_objects(text: str) -> None:
    assert Name.parse(text) is None
