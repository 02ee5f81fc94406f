"""Format 1 is written below feature level 2, and gets each mend that reading alone can give."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from pykvd.backup.restore_point import Moment, rebuild_moment
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.auth_pb2 import Role
from pykvd.store.archive import ArchiveError
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import read_log
from pykvd.store.mvcc.backend.environment import Environment
from tests.unit.store.archive.cluster import Member, MemoryStore


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    async with Member(tmp_path / "member", MemoryStore(), hold_level=True) as running:
        yield running
    for path, data in running.store.objects.items():
        assert path.startswith("1-")
        assert data.startswith(b"pykvd archive 1\n")


def roles(member: Member, directory: Path, moment: Moment, *, whole: bool = True) -> list[bytes]:
    directory.mkdir()
    rebuild_moment(member.archive, member.archive.catalog(), moment, directory, whole=whole)
    environment = Environment(directory, readonly=True)
    found = [Role.FromString(value).name for _, value in environment.table("role")]
    environment.close()
    return found


async def archive(member: Member, *requests: object) -> int:
    """Apply requests; returns a time after that when they are archived."""
    for request in requests:
        await member.do(request)
    await member.archived()
    member.skip(2)
    await member.archived()
    return member.time_ns()


async def test_restoring_to_a_time_before_a_leader_change_keeps_the_roles(
    member: Member, tmp_path: Path
) -> None:
    await archive(member, rpc.AuthRoleAddRequest(name="kept"), rpc.PutRequest(key=b"a"))
    await member.do(rpc.PutRequest(key=b"b"))
    await member.archiver.finish()
    member.skip(0.1)
    at = member.time_ns()
    member.skip(0.1)
    member.hand_over()
    await archive(member, rpc.PutRequest(key=b"c"))
    assert roles(member, tmp_path / "a", Moment(at=at)) == [b"kept"]


async def test_a_full_restore_is_refused_where_the_roles_at_that_revision_are_unknown(
    member: Member, tmp_path: Path
) -> None:
    await archive(member, rpc.PutRequest(key=b"a"))
    member.archiver.stop()
    inside = await member.do(rpc.PutRequest(key=b"b"))
    await member.do(rpc.PutRequest(key=b"c"))
    await member.do(rpc.AuthRoleAddRequest(name="later"))
    member.hand_over()
    await member.archived()
    assert roles(member, tmp_path / "a", Moment(inside - 1)) == []
    with pytest.raises(ArchiveError, match="not the users, roles and leases of that moment"):
        roles(member, tmp_path / "b", Moment(inside))
    assert roles(member, tmp_path / "c", Moment(inside), whole=False) == [b"later"]
    assert roles(member, tmp_path / "d", Moment(inside + 1)) == [b"later"]


async def test_restoring_to_a_time_just_before_a_role_change_is_refused(
    member: Member, tmp_path: Path
) -> None:
    early = await archive(member, rpc.PutRequest(key=b"a"))
    member.skip(2)
    await member.archived()
    await archive(member, rpc.AuthRoleAddRequest(name="later"))
    assert roles(member, tmp_path / "a", Moment(at=early)) == []
    with pytest.raises(ArchiveError, match="not the users, roles and leases"):
        roles(
            member, tmp_path / "b", Moment(at=Name.parse(member.store.paths("log")[-1]).since + 1)
        )


async def test_the_late_log_of_a_frozen_leader_is_ignored(member: Member, tmp_path: Path) -> None:
    await archive(member, rpc.AuthRoleAddRequest(name="temporary"))
    late = Name.parse(member.store.paths("log")[-1])
    changes: Changes = read_log(member.archive, late)
    member.hand_over()
    now = await archive(member, rpc.AuthRoleDeleteRequest(role="temporary"))
    member.archive.write(late._replace(until=now, writer=1), changes.encode(1))
    assert roles(member, tmp_path / "a", Moment()) == []


async def test_restoring_a_log_with_a_full_copy_of_the_tables_drops_roles_missing_from_that_copy(
    member: Member, tmp_path: Path
) -> None:
    await member.do(rpc.AuthRoleAddRequest(name="gone"))
    await archive(member, rpc.PutRequest(key=b"a"))
    await archive(member, rpc.LeaseGrantRequest(ID=1, TTL=10**6))
    member.archiver.stop()
    last = Name.parse(member.store.paths("log")[-1])
    (lease,) = [e for e in read_log(member.archive, last).tables if e.table == "lease"]
    for number, complete in enumerate((False, True), 1):
        name = last._replace(until=last.until + number * 10**9)
        member.archive.write(name, Changes([], [], [lease], complete).encode(1))
    assert roles(member, tmp_path / "a", Moment()) == []
