"""Directories and a snapshot that the released version left open whole (`tests/data/format_1`)."""

from __future__ import annotations

import json
import lzma
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from pykvd.common.formats import BUMP_REVISION
from pykvd.offline.directory import stopped_member
from pykvd.offline.restore import Target, restore, snapshot_status
from pykvd.offline.verify import verify
from pykvd.pb.auth_pb2 import Role, User
from pykvd.store.auth.store import entry_key
from pykvd.store.membership import Member
from pykvd.store.mvcc.hash import hash_kv
from tests.harness.tarballs import unpack
from tests.unit.store.datadir.directories import closed, opened

if TYPE_CHECKING:
    from pykvd.store.mvcc.backend.environment import Environment

FILES = Path(__file__).parents[3] / "data" / "format_1"
EXPECTED = json.loads((FILES / "expected.json").read_text())
REVISION = EXPECTED["hash"]["hash_revision"]
COMPACTED = EXPECTED["hash"]["compact_revision"]


@pytest.fixture
def members(tmp_path: Path) -> Path:
    """The directories of three members, n3 of which was killed."""
    unpack(FILES / "members.tar.xz", tmp_path)
    return tmp_path


def check(environment: Environment, revision: int) -> None:
    """Leases, users and roles; and the history, by the hash that the released version took."""
    assert [key.hex() for key, _ in environment.table("lease")] == [EXPECTED["lease"]]
    users = {User.FromString(value).name: value for _, value in environment.table("user")}
    assert set(users) == {b"root", b"alice", b"bob"}
    assert list(User.FromString(users[b"alice"]).roles) == ["reader"]
    roles = dict(environment.table("role"))
    reader = Role.FromString(roles[entry_key(b"reader")])
    assert [each.key for each in reader.keyPermission] == [b"counter"]
    if revision == REVISION:
        assert hash_kv(environment, REVISION, COMPACTED) == EXPECTED["hash"]["hash"]


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_a_data_directory_of_the_released_version_opens_with_all_its_data(
    members: Path, name: str
) -> None:
    with stopped_member(members / name) as directory:
        found = verify(directory)
    assert found.sound, found.findings
    for _ in range(2):
        storage = opened(members / name, None)
        assert len(storage.conf_state.voters) == 3
        entries = [entry.index for entry in storage.replay.entries]
        assert entries == list(
            range(storage.replay.snapshot.index + 1, storage.replay.last_index + 1)
        )
        # A member that was killed has the rest in its log.
        assert storage.store.revision == REVISION or storage.replay.last_index > storage.applied[0]
        known = [Member.decode(value) for _, value in storage.backend.table("member")]
        assert {member.name for member in known} == {"n1", "n2", "n3"}
        assert storage.store.compact_revision == COMPACTED
        environment = storage.backend.environment
        check(environment, storage.store.revision)
        storage.backend.commit()
        closed(storage)


def test_a_snapshot_file_of_the_released_version_is_read_and_restored(tmp_path: Path) -> None:
    file = tmp_path / "snapshot.db"
    file.write_bytes(lzma.decompress((FILES / "snapshot.db.xz").read_bytes()))
    status = snapshot_status(file)
    assert (status.revision, status.total_keys) == (REVISION - 1, 3)
    restore(file, Target(data_dir=tmp_path / "restored"))
    storage = opened(tmp_path / "restored", None)
    assert storage.store.revision == REVISION - 1 + BUMP_REVISION
    check(storage.backend.environment, 0)
    closed(storage)
