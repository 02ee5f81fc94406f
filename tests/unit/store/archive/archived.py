"""Writing to a cluster, and checking that its archive is whole."""

from pykvd.pb import rpc_pb2 as rpc
from pykvd.store.archive.objects import Archive
from tests.unit.store.archive.cluster import Member, MemoryStore

HOUR = 3600


def whole(store: MemoryStore) -> tuple[int, int]:
    """The first and last revision of the only stretch."""
    (stretch,) = Archive(store).catalog().stretches()
    return stretch.first, stretch.last


async def put(member: Member, count: int, size: int = 1) -> None:
    for number in range(count):
        await member.do(rpc.PutRequest(key=b"%d" % (number % 10), value=bytes(size)))
