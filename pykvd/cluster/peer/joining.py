"""Fetches the members of a cluster for a member that wants to join it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from pykvd.cluster.peer import wire
from pykvd.cluster.peer.channel import PeerChannel
from pykvd.cluster.peer.limits import PeerLimits
from pykvd.common.etcd.errors import Code, RpcError
from pykvd.common.levels import HIGHEST
from pykvd.store.announcement import Announcement

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.net.tls import TlsClient


async def fetch_members(
    urls: Sequence[str],
    timeout: float,  # noqa: ASYNC109 - the contract's name
    limits: PeerLimits | None = None,
    tls: TlsClient | None = None,
) -> tuple[int, list[bytes]]:
    """Fetch the cluster id and the encoded members from the first peer that responds.

    Each peer gets an equal share of the remaining `timeout` seconds. Raises RpcError UNAVAILABLE
    with the error of each URL.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    reasons = []
    for number, url in enumerate(urls):
        share = (deadline - loop.time()) / (len(urls) - number)
        try:
            async with asyncio.timeout(share):
                return await _ask(url, share, limits or PeerLimits(), tls)
        except (RpcError, OSError, ValueError) as error:
            reasons.append(f"{url}: {str(error) or 'no answer'}")
    raise RpcError(Code.UNAVAILABLE, "no peer has answered with the members: " + "; ".join(reasons))


async def _ask(
    url: str, limit: float, limits: PeerLimits, tls: TlsClient | None
) -> tuple[int, list[bytes]]:
    return wire.decode_members(await ask(url, wire.MEMBERS, b"", limit, limits=limits, tls=tls))


async def ask(
    url: str,
    path: str,
    payload: bytes,
    limit: float,
    *,
    limits: PeerLimits | None = None,
    tls: TlsClient | None = None,
    server_name: str = "",
) -> bytes:
    """Make one peer call on a connection of its own, with a timeout of `limit` seconds.

    The certificate must be for `server_name` if it is given, else for the URL's host. Raises
    RpcError, OSError, ValueError.
    """
    channel = await PeerChannel.connect(url, limits or PeerLimits(), tls, server_name)
    try:
        metadata = wire.announcement_headers(Announcement(highest=HIGHEST))
        return await channel.unary(path, metadata, payload, limit)
    finally:
        await channel.wait_closed()
