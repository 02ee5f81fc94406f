"""Archives that are written while the clock is set by the test."""

from itertools import count
from pathlib import Path
from typing import NamedTuple

from pykvd.backup.restore_point import Moment, rebuild_moment
from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive.objects import Archive
from pykvd.store.mvcc.backend.environment import Environment
from pykvd.store.mvcc.tables import LEASE_ID
from tests.unit.store.archive.cluster import Member

SECOND = 10**9
HOUR, DAY = 3600 * SECOND, 86400 * SECOND
_numbers = count()


class State(NamedTuple):
    revision: int
    leases: list[int]


def restore(archive: Archive, moment: Moment, home: Path) -> State:
    directory = home / f"restored-{next(_numbers)}"
    directory.mkdir()
    done = rebuild_moment(archive, archive.catalog(), moment, directory)
    assert done.label_ns
    environment = Environment(directory, readonly=True)
    leases = [LEASE_ID.unpack(key)[0] for key, _ in environment.table("lease")]
    environment.close()
    return State(done.revision, leases)


async def archive(member: Member, request: object) -> int:
    """Apply a request and archive it; returns a time at which nothing else has happened yet."""
    await member.do(request)
    await member.archived()
    member.skip(2)
    at = member.time_ns()
    member.skip(2)
    await member.archived()
    return at


def put() -> rpc.PutRequest:
    return rpc.PutRequest(key=b"k")


def grant(lease: int) -> rpc.LeaseGrantRequest:
    return rpc.LeaseGrantRequest(ID=lease, TTL=10**6)
