"""A write that waits while history is dropped, or disk space reserved, for it."""

from collections.abc import Callable

from pykvd.api.v3.read_scheduler import check_connected
from pykvd.cluster.node.write.space_quota import SpaceQuota
from pykvd.net.transport import Call


async def write_with_room(
    quota: SpaceQuota, call: Call, cost: int, write: Callable[[], object], *, spare: bool = False
) -> None:
    """Call `write` once it fits, unless its client has left. Raises RpcError."""
    await quota.make_room(cost, spare=spare)
    check_connected(call)
    write()
