"""A discovery service like discovery.etcd.io: `/new?size=N`, and the members' data of a token.

A token is a directory of the v2 API; its URL is what `--discovery` takes.
"""

from __future__ import annotations

import re
import secrets
from typing import TYPE_CHECKING, Final

from pykvd.api.v2.answers import wrong_method
from pykvd.api.v2.changes import KeyRequest
from pykvd.api.v2.errors import V2Error
from pykvd.api.v2.keys import Keys
from pykvd.net.http import Response
from pykvd.net.http.message import TEXT, not_found, text_response
from pykvd.net.http.tasks import async_handler

if TYPE_CHECKING:
    from pykvd.api.v2.store import V2Store
    from pykvd.net.http import Exchange, Handler

FOLDER: Final = "/_etcd/registry"
DEFAULT_SIZE: Final = 3
MAX_SIZE: Final = 1000
#: Matches the path of a discovery token, optionally followed by a member's name or one of the
#: token's own keys.
_PATH: Final = re.compile(r"/([0-9a-f]{32})(?:/([^_/][^/]*)|/_[^/]*(?:/[^/]+)?)?/?")


class DiscoveryService:
    """Serves the discovery requests of members, for whom the token is the only credential."""

    def __init__(self, store: V2Store) -> None:
        self._store = store
        self._keys = Keys(store, None, FOLDER)

    def routes(self) -> dict[str, Handler]:
        """Return the handlers by path."""
        return {"/new": async_handler(self._new), "/": self._token}

    async def _new(self, exchange: Exchange) -> Response:
        head = exchange.head
        if head.method not in {"GET", "PUT"}:
            return wrong_method("GET", "PUT")
        text = head.parameters.get("size", [str(DEFAULT_SIZE)])[0]
        if not (text.isascii() and text.isdecimal() and len(text) <= 4):
            return text_response(400, f"size must be a number from 1 to {MAX_SIZE}\n")
        if not 0 < int(text) <= MAX_SIZE:
            return text_response(400, f"size must be a number from 1 to {MAX_SIZE}\n")
        token = secrets.token_hex(16)
        try:
            path = f"{FOLDER}/{token}/_config/size"
            await self._store.change(KeyRequest("create", path, text))
        except V2Error as error:
            return text_response(500, f"{error}\n")
        scheme = "https" if exchange.secure else "http"
        url = f"{scheme}://{head.headers.get('host', 'localhost')}/{token}"
        return Response(200, (("Content-Type", TEXT),), url.encode())

    def _token(self, exchange: Exchange) -> None:
        """Forward a request to the directory of an existing token."""
        head = exchange.head
        found = _PATH.fullmatch(head.path)
        if not found or not self._store.state.tree.get(f"{FOLDER}/{found[1]}/_config/size"):
            exchange.respond(not_found())
            return
        allowed = ("GET", "PUT", "DELETE") if found[2] else ("GET",)
        if head.method in allowed:
            self._keys(exchange)
        else:
            exchange.respond(wrong_method(*allowed))
