"""Waits at a start until the host names in peer URLs resolve."""

import asyncio
from collections.abc import Sequence
from functools import partial

from pykvd.common.threads import in_thread
from pykvd.config.urls import URL
from pykvd.server.forming.peer_urls import host_of, look_up, names_of

#: Seconds that a start waits for host names to resolve (etcd's figure).
RESOLVE_TIMEOUT_S = 30.0
#: Seconds between two look-ups of a name (etcd's figure).
RETRY = 1.0


async def resolve(
    urls: Sequence[URL], timeout_s: float = RESOLVE_TIMEOUT_S
) -> dict[str, frozenset[str]]:
    """Resolve the host names in `urls`, retrying until the timeout for those that fail."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    found: dict[str, frozenset[str]] = {}
    while True:
        rest = [url for url in urls if host_of(url) not in found]
        found |= await in_thread(partial(look_up, rest))
        if names_of(urls) <= found.keys() or loop.time() + RETRY > deadline:
            return found
        await asyncio.sleep(RETRY)
