"""Archives of each format are restored by every later version.

`archive_2` has the changes and the key of `archive_1`, from the same script.
"""

import json
from pathlib import Path

import pytest

import pykvd.backup
from pykvd.backup import Target
from pykvd.pb.auth_pb2 import User
from pykvd.store.mvcc.backend.environment import Environment

FILES = Path(__file__).parents[3] / "data" / "archive_1"
EXPECTED = json.loads((FILES / "expected.json").read_text())
PLACES = [("plain", ""), ("encrypted", FILES / "key"), ("../archive_2/encrypted", FILES / "key")]


@pytest.mark.parametrize(
    ("place", "key_file"), PLACES, ids=["1 plain", "1 encrypted", "2 encrypted"]
)
def test_sample_archives_of_each_format_are_restored(
    place: str, key_file: str | Path, tmp_path: Path
) -> None:
    where = str(FILES / place)
    (stretch,) = pykvd.backup.list(where)
    assert (stretch.first, stretch.last, stretch.gap) == (1, 7, False)
    if place == "encrypted":  # once is enough: it starts a process
        assert pykvd.backup.verify(where, key_file=key_file).problems == ()
    for revision, pairs in EXPECTED.items():
        _, found = pykvd.backup.read(where, revision=int(revision), key_file=key_file)
        assert {each.key.decode(): each.value.decode() for each in found} == pairs
    target = Target(data_dir=tmp_path / "data")
    done = pykvd.backup.restore(where, target, exact=True, key_file=key_file)
    assert (done.revision, done.bumped_to) == (7, 7)
    environment = Environment(tmp_path / "data" / "member" / "db" / "1", readonly=True)
    users = [User.FromString(value).name for _, value in environment.table("user")]
    environment.close()
    assert users == [b"alice"]


@pytest.mark.parametrize(("place", "key_file"), PLACES[1:], ids=["format 1", "format 2"])
def test_a_restore_from_each_format_warns_only_if_it_undoes_the_addition_of_a_user(
    place: str, key_file: Path, tmp_path: Path
) -> None:
    def warnings(revision: int) -> tuple[str, ...]:
        target = Target(data_dir=tmp_path / str(revision))
        done = pykvd.backup.restore(FILES / place, target, revision=revision, key_file=key_file)
        return done.warnings

    (warning,) = warnings(2)
    assert 'undoes: newer users are missing: "alice". ' in warning
    assert warnings(7) == ()
