"""The proxy that a member runs instead when the cluster of its discovery token is full."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING

from pykvd.client.wire.tls import verifying_context
from pykvd.common.logs import get_logger
from pykvd.common.systemd import notify_ready
from pykvd.config.urls import URL
from pykvd.net.http.client import WebError, fetch
from pykvd.net.listening import listen_error
from pykvd.proxy.forwarding import Forwarder

if TYPE_CHECKING:
    from collections.abc import Sequence

    from pykvd.config import Config

#: Seconds between two look-ups of the members' client addresses.
REFRESH = 30.0
#: Seconds between two look-ups while no member has been found.
HURRY = 1.0
_TIMEOUT = 5.0

_log = get_logger("proxy")


class FallbackProxy:
    """Forwards connections to the client URLs of `config` to the members at `peer_urls`."""

    def __init__(self, config: Config, peer_urls: Sequence[str]) -> None:
        self._config = config
        self._peer_urls = sorted(peer_urls)
        self._forwarder = Forwarder(())

    async def run(self) -> None:
        """Serve until it is cancelled. Raises OSError for an address that cannot be bound."""
        _log.info(f"proxy: using peer urls [{' '.join(self._peer_urls)}]")
        try:
            self._forwarder.replace(await self._find())
            for url in self._config.listen_client_urls:
                try:
                    await self._forwarder.listen(url.host, url.port or 0)
                except OSError as error:
                    raise listen_error(url, error) from None
                _log.info(f"proxy: listening for client requests on {url}")
            notify_ready()
            while True:
                await asyncio.sleep(REFRESH if self._forwarder.endpoints else HURRY)
                if found := await self._find():
                    self._forwarder.replace(found)
        finally:
            await self._forwarder.close()

    async def _find(self) -> list[tuple[str, int]]:
        """Ask one member after the other for all client addresses, until one names them."""
        for peer_url in self._peer_urls:
            try:
                tls = verifying_context(self._config.peer_trusted_ca_file)
                async with asyncio.timeout(_TIMEOUT):
                    page = await fetch("GET", f"{peer_url}/members", tls=tls)
                members = json.loads(page.body)
                urls = [URL.parse(url) for each in members for url in each.get("clientURLs", ())]
            except (WebError, OSError, ValueError, TypeError, AttributeError) as error:
                _log.warn("the members have no client URLs", url=peer_url, error=error)
                continue
            if found := [(url.host, url.port or 0) for url in urls if not url.is_unix]:
                return found
        return []
